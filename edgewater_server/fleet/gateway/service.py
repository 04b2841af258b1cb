"""Run the gateway until SIGTERM or SIGINT. Calls in progress then have _SHUTDOWN_TIMEOUT_S to finish.

Guarantees: the gateway stores nothing, so any number of them can run side by side. Changed rules and revoked
certificates take effect within a second.
"""

import asyncio
import itertools
import logging
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.status.services import GatewayStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.files.file_versions import file_version
from edgewater.system.network.listen_addresses import client_host, format_host_port, is_loopback
from edgewater.system.processes.stop_signals import handle_stop_signals_in_loop
from edgewater.system.shared_files.last_good_files import locate
from edgewater.tls.identity import identity_file_versions, server_context
from edgewater_server.serving.listener import open_listener, take_inherited_listener
from edgewater_server.serving.web_server import WebServer

from .app import GatewayApp
from .call_rules import read_call_rules
from .device_client import DeviceClient
from .router import CallRouter
from .settings import GatewaySettings
from .sites import SiteDirectory

_SHUTDOWN_TIMEOUT_S = 10
_CONNECT_TIMEOUT_S = 10.0
"""How long the call that has started this gateway waits for a broker that neither answers nor refuses."""
_OTHER_HOSTS_TIMEOUT_S = 0.25
"""The same for another host's broker, which may be away. If it connects later, a repeated probe finds its devices."""
_STATUS_ITEMS_MAX = 50

log = logging.getLogger("edgewater.gateway")


def run_gateway(settings: GatewaySettings, rules: Path | None, ready: Callable[[str], None]) -> int:
    """Serve in the foreground and return the exit code. `ready` is called with the gateway's URL."""
    if not settings.identity and not is_loopback(settings.host):
        raise SettingsError(
            f"a gateway at {settings.host} would let anybody run functions; give it an identity: "
            "edgewater ca issue service:gateway --host NAME --out FOLDER"
        )
    inherited = take_inherited_listener()
    with inherited or open_listener(settings.host, settings.port) as listener:
        asyncio.run(_serve(settings, rules, listener, ready, _CONNECT_TIMEOUT_S if inherited else 0.0))
    return 0


async def _serve(
    settings: GatewaySettings,
    rules: Path | None,
    listener: socket.socket,
    ready: Callable[[str], None],
    connect_timeout_s: float,
) -> None:
    identity = Path(settings.identity) if settings.identity else None
    devices = DeviceClient(
        [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")], settings.identity
    )
    sites = SiteDirectory(settings.lake)
    router = CallRouter(devices, sites.get_site)
    gateway = GatewayApp(router, sites, settings.calls_max, certificates=identity is not None)
    rules_version = file_version(locate(rules)) if rules else None
    gateway.rules = read_call_rules(rules)
    server = WebServer(gateway, server_context(identity) if identity else None, _SHUTDOWN_TIMEOUT_S)
    handle_stop_signals_in_loop(asyncio.get_running_loop(), lambda: setattr(server, "should_exit", True))

    async def serve_when_connected() -> None:
        started_s = time.monotonic()
        while (waited_s := time.monotonic() - started_s) < connect_timeout_s and not server.should_exit:
            if not devices.is_connecting(with_other_hosts=waited_s < _OTHER_HOSTS_TIMEOUT_S):
                break
            await asyncio.sleep(0.02)
        await server.serve([listener])

    serving = asyncio.create_task(serve_when_connected())
    url = settings.url or (
        f"{'https' if identity else 'http'}://{format_host_port(client_host(settings.host), listener.getsockname()[1])}"
    )
    ready(url)
    status = StatusFile(settings.run_dir or None, settings.name)
    identity_stamp = identity and identity_file_versions(identity)
    problem = ""
    while not serving.done():
        devices.tick()
        if identity and identity_stamp != (identity_stamp := identity_file_versions(identity)):
            server.close_connections()
        try:
            if rules and rules_version != (rules_version := file_version(locate(rules))):
                gateway.rules = read_call_rules(rules)
                problem = ""
        except (SettingsError, OSError) as error:
            if problem != (problem := f"{error}; the previous rules stay active"):
                log.warning("%s", problem)
        refusals = [
            f"MQTT broker {broker.name} {broker.problem}" for broker in devices.brokers if broker.subscription_refused
        ]
        status.write(
            GatewayStatus(
                url=url,
                ready=devices.connected,
                waiting_for=_describe_obstacle(devices),
                alarms=[problem, *refusals] if problem else refusals,
                **_build_call_status(gateway, router),
            )
        )
        await asyncio.wait([serving], timeout=0.5 if devices.connected else 0.05)
    await serving
    for broker in devices.brokers:
        broker.close()


def _describe_obstacle(devices: DeviceClient) -> str:
    """Return the first broker that has failed if no broker is connected, or ""."""
    failed = (broker for broker in devices.brokers if broker.problem and not devices.connected)
    return next((f"MQTT broker {broker.name}, which {broker.problem}" for broker in failed), "")


def _build_call_status(gateway: GatewayApp, router: CallRouter) -> dict[str, Any]:
    """Return the status fields that the console displays on its page of calls."""
    served = [
        {
            "function": name,
            "devices": len(pool.members),
            "resting": sorted(pool.health.list_cooling_down(time.monotonic()))[:10],
        }
        for name, pool in itertools.islice(reversed(router.pools.items()), _STATUS_ITEMS_MAX)
        if pool.members and not name.startswith("@")
    ]
    last = list(itertools.islice(reversed(gateway.finished_calls), _STATUS_ITEMS_MAX))
    return {"outcomes": gateway.outcomes, "served": served, "last_calls": last}
