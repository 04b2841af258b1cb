"""The process of the embedded log: opens the store, listens, writes its status, ends cleanly.

On SIGTERM or SIGINT: stop listening, let the syncs that are wanted finish, seal the last segments, close.

**Delivery**: kill -9 at any moment costs nothing that was acknowledged; a clean end also saves the next start its scan.
**Bounds**: open files (`files.py`); clients (`connections.py`); ending takes at most END_S.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import signal
import time
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import SettingsError, StopError, quoted
from edgewater.system.clock import SystemClock
from edgewater.system.listen_addresses import cannot_listen, is_loopback
from edgewater.system.status_file import StatusFile

from .connection import Connection
from .connection_pool import Connections
from .group_commit import Durability
from .group_coordinator import Coordinator
from .handlers import Broker
from .maintenance import Upkeep
from .memory_release import give_back_large_blocks
from .open_file_limits import check_partitions, fitted, raise_limit
from .settings import LogSettings
from .store import Store
from .tls_admission import Gate
from .tls_transport import Guard

__all__ = ["advertised_host", "check_settings", "run"]

_LOG = logging.getLogger(__name__)
STATUS_INTERVAL_S = 0.5
END_S = 5.0
SLOW_ROUND_S = 5.0
REQUEST_FRAME_BYTES = 1024
ACCEPTED_AT_ONCE = 512


class _Front(NamedTuple):
    """What the status says of clients, and of the limit on open files where it is too low."""

    connections: Connections
    too_few_files: str
    gate: Gate | None


def run(settings: LogSettings) -> int:
    """Serve until SIGTERM or SIGINT; exit status 0 for a clean end. StopError when the log cannot start."""
    give_back_large_blocks()
    return asyncio.run(_serve(settings))


def check_settings(settings: LogSettings) -> None:
    """SettingsError when settings contradict each other."""
    if settings.message_bytes_max + REQUEST_FRAME_BYTES > settings.request_bytes_max:
        raise SettingsError(
            f"message_bytes_max of {settings.message_bytes_max} and {REQUEST_FRAME_BYTES} for the request around it "
            f"exceed request_bytes_max of {settings.request_bytes_max}; raise that one"
        )
    for name, room, one, size in (
        ("incoming_bytes_max", settings.incoming_bytes_max, "request_bytes_max", settings.request_bytes_max),
        ("unsent_bytes_max", settings.unsent_bytes_max, "fetch_bytes_max", settings.fetch_bytes_max),
    ):
        if room < size:
            raise SettingsError(f"{name} of {room} has no room for one of {one}, {size}; raise it or lower that one")
    if settings.session_timeout_min_ms > settings.session_timeout_max_ms:
        message = f"session_timeout_min_ms of {settings.session_timeout_min_ms} exceeds session_timeout_max_ms"
        raise SettingsError(f"{message} of {settings.session_timeout_max_ms}; lower it")


def advertised_host(settings: LogSettings) -> str:
    """What clients are told to connect to; SettingsError when that cannot be known."""
    if settings.advertised_host:
        return settings.advertised_host
    if settings.host in {"", "0.0.0.0", "::"}:  # noqa: S104 - refused here, not bound
        raise SettingsError(
            f"host {settings.host!r} is every address; give --advertised-host, the name clients can reach"
        )
    return settings.host


async def _serve(settings: LogSettings) -> int:
    began_s = time.monotonic()
    check_settings(settings)
    host = advertised_host(settings)
    files = raise_limit()
    settings, too_few_files = fitted(settings, files)
    if too_few_files:
        _LOG.warning("%s", too_few_files)
    connections = Connections(settings)
    loop = asyncio.get_running_loop()
    gate = Gate(Path(settings.identity), host, connections, loop) if settings.identity else None
    durability = Durability(loop)
    try:
        with _opened(settings, durability, files) as store:
            broker = Broker(
                settings=settings,
                store=store,
                coordinator=Coordinator(settings, store.offsets, loop),
                clock=SystemClock(),
                loop=loop,
                host=host,
                port=settings.port,
                unsent=connections.unsent,
            )
            check_partitions(store.partitions, settings, files)
            upkeep = Upkeep(store, settings, broker.clock)
            front = _Front(connections, too_few_files, gate)
            try:
                await _listen(broker, durability, upkeep, front, began_s)
            finally:
                upkeep.close()
    finally:
        durability.stop()
    return 0


def _opened(settings: LogSettings, durability: Durability, files: int) -> Store:
    try:
        return Store(settings, durability)
    except OSError as error:
        if error.errno != errno.EMFILE:
            raise
        message = f"the log has more partitions than the limit on open files of {files} allows; raise it (ulimit -n)"
        raise StopError(message) from None


async def _listen(broker: Broker, durability: Durability, upkeep: Upkeep, front: _Front, began_s: float) -> None:
    settings, loop, connections, gate = broker.settings, broker.loop, front.connections, front.gate
    ended = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ended.set)

    def connection() -> Connection:
        return Connection(broker, connections)

    try:
        server = await loop.create_server(
            connection if gate is None else lambda: Guard(gate, connection),
            settings.host,
            settings.port,
            start_serving=False,
            backlog=ACCEPTED_AT_ONCE,
        )
    except OSError as error:
        raise cannot_listen(settings.host, settings.port, error) from None
    _check_private([str(each.getsockname()[0]) for each in server.sockets], settings)
    broker.port = server.sockets[0].getsockname()[1]
    await server.start_serving()
    start_s = time.monotonic() - began_s
    _LOG.info("log on %s:%d, directory %s, started in %.2f s", broker.host, broker.port, settings.dir, start_s)
    caring = loop.create_task(upkeep.run())
    status = StatusFile(Path(settings.run_dir) if settings.run_dir else None, "log")
    while not ended.is_set():
        connections.sweep(loop.time())
        if gate is not None:
            gate.refresh()
        status.write(**_status(broker, durability, upkeep, front, start_s))
        if caring.done():
            caring.result()
        try:
            async with asyncio.timeout(STATUS_INTERVAL_S):
                await ended.wait()
        except TimeoutError:
            continue
    server.close()
    caring.cancel()
    try:
        async with asyncio.timeout(END_S):
            await durability.drain()
    except TimeoutError:
        _LOG.error("the last syncs took longer than %.0f s; what they cover was not acknowledged", END_S)
    broker.coordinator.close()
    for client in list(connections.open):
        client.close()
    await asyncio.sleep(0)
    _LOG.info("log ended")


def _check_private(addresses: list[str], settings: LogSettings) -> None:
    """SettingsError before anybody is served in plain text at an address that other machines reach."""
    open_to_others = [address for address in addresses if not is_loopback(address)]
    if open_to_others and not settings.identity:
        raise SettingsError(
            f"host {quoted(settings.host)} can be reached from other machines, and without an identity the log speaks "
            "plain text to anybody; give --identity, the folder with its certificate, or --host 127.0.0.1"
        )


def _status(broker: Broker, durability: Durability, upkeep: Upkeep, front: _Front, start_s: float) -> dict[str, Any]:
    store, counters, connections = broker.store, durability.counters, front.connections
    return {
        "host": broker.host,
        "port": broker.port,
        "start_s": round(start_s, 3),
        "topics": len(store.topics),
        "partitions": store.partitions,
        "bytes": store.usage.bytes,
        "bytes_max": broker.settings.bytes_max,
        "appends": store.appends,
        "bytes_cut": store.bytes_cut,
        "bytes_scanned": store.bytes_scanned,
        "files_set_aside": store.set_aside,
        "records_expired": upkeep.expired.records,
        "bytes_expired": upkeep.expired.bytes,
        "compaction_passes": upkeep.counts.passes,
        "compaction_records_removed": upkeep.counts.records_removed,
        "compaction_bytes_removed": upkeep.counts.bytes_removed,
        "compaction_batches_undecodable": upkeep.counts.batches_undecodable,
        "groups": len(broker.coordinator.names),
        "connections": len(connections.open),
        "connections_max": broker.settings.connections_max,
        "connections_idle": connections.idle_closed,
        "requests": connections.requests,
        **connections.complaints.counts(),
        "bytes_incoming": connections.incoming.held + connections.unproven.held,
        "bytes_unsent": connections.unsent.held,
        "sync_rounds": counters.rounds,
        "sync_files": counters.files,
        "sync_failures": counters.failures,
        "sync_seconds_total": round(counters.seconds_total, 6),
        "sync_seconds_max": round(counters.seconds_max, 6),
        "alarms": _alarms(broker, durability, upkeep, front),
    }


def _alarms(broker: Broker, durability: Durability, upkeep: Upkeep, front: _Front) -> list[str]:
    """What a person has to look at, in words."""
    store = broker.store
    clients = front.connections.complaints.alarm(broker.loop.time())
    identity = front.gate.alarm if front.gate is not None else ""
    told = [each for each in (front.too_few_files, identity, clients) if each]
    alarms = [*store.failures[:10], *upkeep.alarms[:10], *told]
    if store.full:
        limit = broker.settings.bytes_max
        alarms.append(
            f"{store.usage.bytes} bytes reach bytes_max of {limit}: appends are refused; delete records or raise it"
        )
    if store.set_aside:
        alarms.append(
            f"{store.set_aside} segment files are set aside as .cut: the disk lost what it had synced; check it, and "
            f"move them out of {broker.settings.dir}"
        )
    if durability.round_s > SLOW_ROUND_S:
        alarms.append(f"a sync takes {durability.round_s:.0f} s already; check the disk")
    return alarms
