"""Run the controller until SIGTERM or SIGINT.

Guarantees: it may be killed at any time. Devices keep running their functions and trials meanwhile. Renewed
certificates and revocations take effect within a second.
"""

import asyncio
import contextlib
import functools
import logging
import random
import socket
import time
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import RetryError, SettingsError
from edgewater.limits import MIB
from edgewater.protocol.deployments import REPORTED_TOPIC_PREFIX, SIGNER_NAME
from edgewater.protocol.mqtt_url import parse_mqtt_endpoints
from edgewater.status.services import ControllerStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import SystemClock
from edgewater.system.network.listen_addresses import client_host, format_host_port
from edgewater.system.processes.stop_signals import handle_stop_signals_in_loop
from edgewater.tls.identity import server_context
from edgewater_server.fleet.broker_pool import BrokerPool
from edgewater_server.serving.listener import open_listener
from edgewater_server.serving.web_server import WebServer

from .app import ControllerApp
from .dead_letters import DeadLetterWatcher
from .fleet import Fleet
from .health import DeploymentHealth
from .log_relay import fetch_device_log
from .reconciler import Reconciler
from .registry import RegistryWatcher
from .settings import ControllerSettings
from .signing import Signer
from .store import Store

_SHUTDOWN_TIMEOUT_S = 3
_TICK_S = 0.25
_STATUS_INTERVAL_S = 1.0
_REGISTRY_INTERVAL_S = 2.0
_DEAD_LETTERS_INTERVAL_S = 1.0
_START_S = 5.0
"""For this long after the start, a missing lake or broker is not reported, since they may be starting too."""
_QUEUED_BYTES_MAX = 32 * MIB
"""More than the open requests of all downloads. Beyond it messages are dropped, and devices ask again."""

log = logging.getLogger("edgewater.controller")


def run_controller(settings: ControllerSettings, ready: Callable[[str], None]) -> int:
    """Serve in the foreground and return the exit code. `ready` is called with the URL of the API."""
    if not settings.identity:
        raise SettingsError(
            f"the controller needs --identity; create one: edgewater ca issue {SIGNER_NAME} --host NAME --out FOLDER"
        )
    identity = Path(settings.identity).expanduser()
    signer = Signer(identity)
    with (
        open_listener(settings.host, settings.port) as listener,
        contextlib.closing(Store(Path(settings.dir).expanduser())) as store,
    ):
        fleet = Fleet(store, signer, SystemClock(), settings.offline_after_s, settings.devices_max)
        asyncio.run(_Service(settings, identity, fleet, listener).run(ready))
    return 0


class _Service:
    def __init__(self, settings: ControllerSettings, identity: Path, fleet: Fleet, listener: socket.socket) -> None:
        self._fleet = fleet
        self._listener = listener
        address = format_host_port(client_host(settings.host), listener.getsockname()[1])
        self._url = settings.url or f"https://{address}"
        self._watcher = RegistryWatcher(settings.lake)
        self._dead_letter_watcher = DeadLetterWatcher(settings.lake)
        self._reconciler = Reconciler(fleet, self._send, random.SystemRandom())

        urls = [endpoint.url for endpoint in parse_mqtt_endpoints(settings.mqtt, "mqtt")]
        self._pool = BrokerPool(urls, "controller", f"{REPORTED_TOPIC_PREFIX}+", self._on_message, str(identity))
        self._connects = [0] * len(self._pool.brokers)
        self._queued_bytes = [0] * len(self._pool.brokers)
        app = ControllerApp(fleet, self._watcher, functools.partial(fetch_device_log, settings.gateway, identity))
        self._server = WebServer(app, server_context(identity), _SHUTDOWN_TIMEOUT_S)

        self._health = DeploymentHealth()
        self._status = StatusFile(settings.run_dir or None, "controller")
        self._status_at_s = 0.0
        self._started_s = time.monotonic()
        self._obstacle = ""
        self._is_ready = False

    async def run(self, ready: Callable[[str], None]) -> None:
        handle_stop_signals_in_loop(asyncio.get_running_loop(), lambda: setattr(self._server, "should_exit", True))
        async with asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(self._server.serve([self._listener]))
            watchers = [tasks.create_task(self._watch_registry()), tasks.create_task(self._watch_dead_letters())]
            ready(self._url)
            while not serving.done():
                self._tick()
                await asyncio.wait([serving], timeout=_TICK_S)
            for watcher in watchers:
                watcher.cancel()

        self._pool.close()
        try:
            self._fleet.save_devices(with_seen=True)
        except RetryError as error:
            log.warning("%s", error)
        self._status.write(ControllerStatus(state="stopped"))

    async def _watch_registry(self) -> None:
        while True:
            await self._watcher.refresh(polls=True)
            self._fleet.set_registry(self._watcher.registry)
            await asyncio.sleep(_TICK_S if self._watcher.registry is None else _REGISTRY_INTERVAL_S)

    async def _watch_dead_letters(self) -> None:
        while True:
            summary = await self._dead_letter_watcher.read_if_changed(self._fleet.list_watched_stage_starts())
            if summary is not None:
                self._fleet.dead_letters = summary
            await asyncio.sleep(_DEAD_LETTERS_INTERVAL_S)

    def _on_message(self, broker: int, topic: str, payload: bytes) -> None:
        self._notice_connections()
        self._reconciler.on_message(broker, topic, payload)

    def _notice_connections(self) -> None:
        for index, broker in enumerate(self._pool.brokers):
            if self._connects[index] != broker.connects:
                self._connects[index] = broker.connects
                self._reconciler.on_connect(index)

    def _send(self, index: int, topic: str, payload: bytes) -> None:
        broker = self._pool.brokers[index]
        if not broker.wants_write:
            self._queued_bytes[index] = 0
        if self._queued_bytes[index] < _QUEUED_BYTES_MAX:
            self._queued_bytes[index] += len(payload)
            self._pool.publish(broker, topic, payload)

    def _tick(self) -> None:
        self._pool.tick()
        self._notice_connections()
        if self._fleet.reload_identity():
            self._server.close_connections()
        is_current = not self._watcher.problem
        if self._reconciler.tick(is_connected=self._pool.connected, is_registry_current=is_current):
            self._health.is_outdated = True
        if time.monotonic() >= self._status_at_s or not self._is_ready:
            self._status_at_s = time.monotonic() + _STATUS_INTERVAL_S
            self._write_status()

    def _write_status(self) -> None:
        fleet = self._fleet
        self._is_ready = self._pool.connected and fleet.registry is not None
        self._health.update_if_due(fleet)
        if time.monotonic() > self._started_s + _START_S and self._obstacle != (obstacle := self._describe_obstacle()):
            self._obstacle = obstacle
            if self._reconciler.store_problem or self._watcher.problem:  # An MQTT connection logs its own problems.
                log.warning("rollouts wait for %s", obstacle)

        status = ControllerStatus(
            url=self._url,
            ready=self._is_ready,
            waiting_for=self._obstacle,
            deployments=len(fleet.deployments),
            accepting_devices=len(fleet.devices.by_name),
            online_devices=sum(device.online for device in fleet.devices.by_name.values()),
            sent_file_bytes=self._reconciler.downloads.sent_bytes,
            **self._health.get_status_fields(),
        )
        self._status.write(status)

    def _describe_obstacle(self) -> str:
        if self._reconciler.store_problem:
            return f"its store: {self._reconciler.store_problem}"
        if self._watcher.problem:
            return f"the device registry: {self._watcher.problem}"
        if self._pool.connected and not self._fleet.deployments:
            return ""  # A further broker that refuses the controller is no problem for a stack that deploys nothing.
        for broker in self._pool.brokers:
            # Rollouts go on without a host that is away, which `status` reports by itself.
            is_away = broker in self._pool.on_other_hosts and "refused" not in broker.state
            if not broker.connected and not is_away:
                return f"MQTT broker {broker.name}, which is {broker.state}"
        return ""
