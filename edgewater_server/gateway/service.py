"""Run the gateway until SIGTERM or SIGINT. Calls in progress then have _SHUTDOWN_TIMEOUT_S to finish.

Guarantees: the gateway stores nothing, so any number of them can run side by side. Changed rules and revoked
certificates take effect within a second.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import signal
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.system.last_good_files import locate
from edgewater.system.listen_addresses import client_host, host_port, is_loopback
from edgewater.system.status_file import StatusFile
from edgewater.tls.identity import server_context, stamp_of
from edgewater_server.web_server import WebServer, listening

from .app import Gateway
from .call_rules import read_rules
from .device_client import Devices
from .router import Router
from .settings import GatewaySettings
from .sites import Sites

__all__ = ["run"]

_END_S = 10
_SHOWN = 50

log = logging.getLogger("edgewater.gateway")


def run(settings: GatewaySettings, rules: Path | None, ready: Callable[[str], None]) -> int:
    """Serve in the foreground and return the exit code. `ready` is called with the gateway's URL."""
    if not settings.identity and not is_loopback(settings.host):
        raise SettingsError(
            f"a gateway at {settings.host} would let anybody run functions; give it an identity: "
            "edgewater ca issue service:gateway --host NAME --out FOLDER"
        )
    with listening(settings.host, settings.port) as listener:
        asyncio.run(_serve(settings, rules, listener, ready))
    return 0


async def _serve(
    settings: GatewaySettings, rules: Path | None, listener: socket.socket, ready: Callable[[str], None]
) -> None:
    identity = Path(settings.identity) if settings.identity else None
    devices = Devices([endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")], settings.identity)
    sites = Sites(settings.lake)
    router = Router(devices, sites.of)
    gateway = Gateway(router, sites, settings.calls_max, certificates=identity is not None)
    gateway.rules = read_rules(rules)
    server = WebServer(gateway, server_context(identity) if identity else None, _END_S)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, setattr, server, "should_exit", True)
    serving = asyncio.create_task(server.serve([listener]))
    url = f"{'https' if identity else 'http'}://{host_port(client_host(settings.host), listener.getsockname()[1])}"
    ready(url)
    status = StatusFile(settings.run_dir or None, settings.name)
    identity_stamp = identity and stamp_of(identity)
    rules_mtime_ns = None
    problem = ""
    while not serving.done():
        devices.tick()
        if identity and identity_stamp != (identity_stamp := stamp_of(identity)):
            server.part_with_all()
        try:
            if rules and rules_mtime_ns != (rules_mtime_ns := locate(rules).stat().st_mtime_ns):
                gateway.rules = read_rules(rules)
                problem = ""
        except (SettingsError, OSError) as error:
            if problem != (problem := f"{error}; the previous rules stay active"):
                log.warning("%s", problem)
        status.write(url=url, ready=devices.connected, alarms=[problem] if problem else [], **_seen(gateway, router))
        await asyncio.wait([serving], timeout=0.5 if devices.connected else 0.05)
    await serving
    for broker in devices.brokers:
        broker.close()


def _seen(gateway: Gateway, router: Router) -> dict[str, Any]:
    """Return the status fields that the console displays on its page of calls."""
    served = [
        {"function": name, "devices": len(pool.members), "resting": sorted(pool.health.resting(time.monotonic()))[:10]}
        for name, pool in itertools.islice(reversed(router.pools.items()), _SHOWN)
        if pool.members and not name.startswith("@")
    ]
    last = list(itertools.islice(reversed(gateway.ended), _SHOWN))
    return {"outcomes": gateway.outcomes, "served": served, "last_calls": last}
