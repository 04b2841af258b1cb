"""Start the gateway as a service of `edgewater up`.

Ingestion does not depend on the gateway, so the other services keep running if it fails.
"""

import importlib.util
from dataclasses import asdict, replace

from edgewater.settings.loading import load_settings
from edgewater.status.services import GatewayStatus
from edgewater.system.network.listen_addresses import client_host, format_host_port
from edgewater.system.processes.own_command import edgewater_command
from edgewater_server.fleet.gateway.call_rules import read_call_rules
from edgewater_server.fleet.gateway.settings import PORT, GatewaySettings
from edgewater_server.serving.supervisor import Service
from edgewater_server.stack.on_demand import start_on_demand
from edgewater_server.stack.stack import Stack, StackAddresses
from edgewater_server.stack_files.configuration import as_environment
from edgewater_server.stack_files.data_directory import SavedPorts


def start_gateway(stack: Stack, addresses: StackAddresses, saved_ports: SavedPorts, *, is_local: bool = False) -> str:
    """Start the gateway, on the port of the last run if that is free. Return its URL, or "" if it is not installed.

    With `is_local`, it listens on loopback whatever the settings say, because their address is another host's.
    """
    if importlib.util.find_spec("uvicorn") is None:
        return ""
    configuration = stack.configuration
    settings = load_settings(GatewaySettings, "gateway", file=configuration.file)
    if is_local:
        settings = replace(settings, host="127.0.0.1", url="")
    read_call_rules(configuration.file)  # Report invalid rules now, with their line numbers.
    if configuration.is_set("gateway", "port"):
        port = stack.ports.reserve_configured(settings.host, settings.port)
    else:
        port = stack.ports.reserve_first(settings.host, (saved_ports.gateway or PORT, PORT))
    preferred = {"mqtt": ",".join([addresses.mqtt_url, *configuration.extra_brokers]), "lake": addresses.lake}
    values = asdict(settings) | {
        name: value for name, value in preferred.items() if not configuration.is_set("gateway", name)
    }
    command = edgewater_command(
        "gateway",
        "--port",
        str(port),
        "--name",
        "gateway",
        "--run-dir",
        stack.supervisor.run_dir,
        *configuration.build_arguments("gateway"),
    )
    # All settings go into the environment: broker URLs can contain passwords, and a restarted gateway must take only
    # its [[calls]] rules from a file that was saved in the meantime.
    environment = as_environment("gateway", values)
    service = Service("gateway", command, environment, group="workers", needed=False)
    url = f"{'https' if settings.identity else 'http'}://{format_host_port(client_host(settings.host), port)}"
    if settings.identity:  # A problem with the certificate should show now.
        stack.supervisor.start(service)
    else:
        start_on_demand(stack.supervisor, service, settings.host, port, GatewayStatus(url=url, ready=True))
    return url
