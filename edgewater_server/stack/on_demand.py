"""Start a service of `edgewater up` when its first client connects, so that an unused one costs almost nothing.

Guarantees: the port accepts connections from the start. Only the first process waits for a client. After an exit the
service itself is started at once, so one that cannot run is reported like any other.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.status_file import StatusFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater_server.listener import LISTENER_VARIABLE, open_listener
from edgewater_server.supervisor import Service, Supervisor

__all__ = ["start_on_demand"]

_STANDBY = Path(__file__).with_name("standby.py")


def start_on_demand(supervisor: Supervisor, service: Service, host: str, port: int, status: Status) -> None:
    """Listen at `host:port` for `service`, whose status file holds `status` until it starts.

    A service for other machines starts at once, so that problems with its certificate show when `up` starts.
    """
    try:
        listener = open_listener(host, port) if is_loopback(host) else None
    except StopError:
        listener = None  # The service reports why it cannot listen, and is retried.
    if listener is None:
        supervisor.start(service)
        return
    status_path = os.path.realpath(str(StatusFile(supervisor.run_dir, service.name).path))
    document = status.to_document() | {"name": service.name}
    del document["pid"], document["at"]  # The standby process adds its own.
    fields = json.dumps(document)

    command = service.command
    environment = service.environment
    with listener:
        descriptor = listener.fileno()
        service.command = (sys.executable, "-I", "-S", str(_STANDBY), str(descriptor), status_path, fields, *command)
        service.environment = {**environment, LISTENER_VARIABLE: str(descriptor)}
        service.pass_fds = (descriptor,)
        supervisor.start(service)
    service.command = command
    service.environment = environment
    service.pass_fds = ()
