"""Start a service of `edgewater up` when its first client connects, so that an unused one costs almost nothing.

Each of its processes also gets the command that waits for a client, so that it can go back to waiting.

Guarantees: the port accepts connections from the start. Only the first process waits for a client. After an exit the
service itself is started at once, so one that cannot run is reported like any other.
"""

import json
import os
import sys
from pathlib import Path

from edgewater.errors import StopError
from edgewater.status.base import Status
from edgewater.status.status_file import StatusFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater_server.serving.listener import LISTENER_VARIABLE, WAIT_COMMAND_VARIABLE, open_listener
from edgewater_server.serving.supervisor import Service, Supervisor

_WAIT_FOR_CLIENT = Path(__file__).with_name("wait_for_client.py")
_HAND_OVER = "edgewater_server.serving.template.hand_over"


def start_on_demand(supervisor: Supervisor, service: Service, host: str, port: int, status: Status) -> None:
    """Listen at `host:port` for `service`, whose status file holds `status` while it waits for a client.

    A service for other machines starts at once, so that problems with its certificate show when `up` starts.
    """
    wait_command = _build_wait_command(supervisor, service, status)
    service.environment = {**service.environment, WAIT_COMMAND_VARIABLE: json.dumps(wait_command)}
    try:
        listener = open_listener(host, port) if is_loopback(host) else None
    except StopError:
        listener = None  # The service reports why it cannot listen, and is retried.
    if listener is None:
        supervisor.start(service)
        return

    command = service.command
    environment = service.environment
    is_forked = service.is_forked
    with listener:
        service.is_forked = False
        service.command = wait_command
        service.environment = {**environment, LISTENER_VARIABLE: str(listener.fileno())}
        service.pass_fds = (listener.fileno(),)
        supervisor.start(service)
    service.command = command
    service.environment = environment
    service.pass_fds = ()
    service.is_forked = is_forked


def _build_wait_command(supervisor: Supervisor, service: Service, status: Status) -> tuple[str, ...]:
    status_path = os.path.realpath(str(StatusFile(supervisor.run_dir, service.name).path))
    document = status.to_document() | {"name": service.name}
    del document["pid"], document["at"]  # The waiting process adds its own.

    command = service.command
    if supervisor.template is not None and service.requests_copies:
        command = (sys.executable, "-P", "-m", _HAND_OVER, status_path, *command)
    return (sys.executable, "-I", "-S", str(_WAIT_FOR_CLIENT), status_path, json.dumps(document), *command)
