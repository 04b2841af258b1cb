"""Start the controller as a service of `edgewater up --host`.

Ingestion does not depend on the controller, so the other services keep running if it fails or its port is taken.
"""

import importlib.util
import time
from collections.abc import Callable
from dataclasses import asdict

from edgewater.settings.loading import load_settings
from edgewater.status.base import Status
from edgewater.system.processes.own_command import edgewater_command
from edgewater_server.fleet.controller.settings import PORT, ControllerSettings
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack.event_labels import WARNING
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack.stack import Stack, StackAddresses
from edgewater_server.stack_files.configuration import as_environment
from edgewater_server.stack_files.data_directory import SavedPorts

_START_TIMEOUT_S = 20.0


def start_controller(
    stack: Stack,
    addresses: StackAddresses,
    access: RemoteDeviceAccess,
    gateway: str,
    saved_ports: SavedPorts,
    warn: Callable[[str], None],
) -> dict[str, int]:
    """Start the controller without waiting for it, and return its port to save. Do nothing if it is not installed."""
    if importlib.util.find_spec("uvicorn") is None:
        return {}
    configuration = stack.configuration
    settings = load_settings(ControllerSettings, "controller", file=configuration.file)
    host = settings.host if configuration.is_set("controller", "host") else access.host
    saved = saved_ports.controller
    if configuration.is_set("controller", "port"):
        port = stack.ports.reserve_configured(host, settings.port)
    else:
        port = stack.ports.reserve_first(host, (saved or PORT, PORT))
    if saved and port != saved and (reason := stack.ports.get_conflict(host, saved)):
        warn(f"{WARNING} the controller's port {saved} is {reason}; it uses {port}, so users must log in again")
    preferred = {
        "dir": str(stack.directory / "controller"),
        "identity": str(access.prepare_controller(port)),
        "mqtt": ",".join([addresses.mqtt_url, *configuration.extra_brokers]),
        "lake": addresses.lake,
        "gateway": gateway,
    }
    values = asdict(settings) | {
        name: value for name, value in preferred.items() if not configuration.is_set("controller", name)
    }
    command = edgewater_command(
        "controller", "run", "--host", host, "--port", str(port), "--run-dir", stack.supervisor.run_dir
    )
    if configuration.external_log:  # The file names the log through which it shares its status.
        command = (*command, *configuration.build_arguments("controller"))
    # The settings go into the environment, because broker URLs can contain passwords.
    environment = as_environment("controller", values)
    stack.supervisor.start(Service("controller", command, environment, group="workers", needed=False))
    return {"controller": port}


def wait_for_controller(supervisor: Supervisor) -> None:
    """Wait until the controller listens, so that `deploy` works once `up` is ready. Return at once if it has failed."""
    service = supervisor.services.get("controller")
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    while service and service.process and not service.restarts and time.monotonic() < deadline_s:
        if supervisor.status(service.name, Status) is not None:
            return
        supervisor.check()
        time.sleep(0.05)
