"""The main loop of the embedded log: open the store, accept connections, write the status file, and shut down.

On SIGTERM or SIGINT the server stops listening, waits up to SHUTDOWN_TIMEOUT_S for pending syncs, writes the summaries
of the active segments, and closes its files.

Guarantees: kill -9 never loses acknowledged data. A clean shutdown also spares the next start its recovery scan.

Limits: see `open_file_limits.py` and `connection_pool.py`.
"""

import asyncio
import errno
import logging
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from edgewater.errors import SettingsError, StopError, quote_value
from edgewater.status.brokers import LogStatus
from edgewater.status.status_file import StatusFile, StatusPace
from edgewater.system.clock import SystemClock
from edgewater.system.network.listen_addresses import is_loopback, listen_error
from edgewater.system.operating_system import raise_open_file_limit
from edgewater.system.processes.stop_signals import handle_stop_signals_in_loop
from edgewater.text.plurals import count_of

from .connection import KafkaConnection
from .connection_pool import ConnectionPool
from .group_commit import GroupCommitter
from .group_coordinator import GroupCoordinator
from .handlers import BrokerContext
from .maintenance import LogMaintenance
from .memory_release import set_malloc_thresholds
from .open_file_limits import check_partitions, fit_settings_to_file_limit
from .settings import LogSettings, check_settings
from .start_progress import IndexingProgress
from .store import LogStore
from .tls_admission import TlsAdmission
from .tls_transport import TlsServerProtocol

_LOG = logging.getLogger(__name__)
CHECK_INTERVAL_S = 1.0
SHUTDOWN_TIMEOUT_S = 5.0
SLOW_ROUND_S = 5.0
LISTEN_BACKLOG = 512


class _ListenerState(NamedTuple):
    """The connection pool, the alert about a low open-file limit (or ""), and the TLS admission if TLS is on."""

    connections: ConnectionPool
    too_few_files: str
    gate: TlsAdmission | None


def run(settings: LogSettings) -> int:
    """Serve until SIGTERM or SIGINT, and return exit status 0. Raise StopError if the log cannot start."""
    set_malloc_thresholds()
    return asyncio.run(_serve(settings))


def get_advertised_host(settings: LogSettings) -> str:
    """Return the host that clients are told to connect to. Raise SettingsError if it cannot be determined."""
    if settings.advertised_host:
        return settings.advertised_host
    if settings.host in {"", "0.0.0.0", "::"}:  # noqa: S104 - refused here, not bound
        raise SettingsError(
            f"host {settings.host!r} is every address; give --advertised-host, the name clients can reach"
        )
    return settings.host


async def _serve(settings: LogSettings) -> int:
    started_s = time.monotonic()
    check_settings(settings)
    host = get_advertised_host(settings)
    files = raise_open_file_limit()
    settings, file_limit_alert = fit_settings_to_file_limit(settings, files)
    if file_limit_alert:
        _LOG.warning("%s", file_limit_alert)

    connections = ConnectionPool(settings)
    loop = asyncio.get_running_loop()
    admission = TlsAdmission(Path(settings.identity), host, connections, loop) if settings.identity else None
    committer = GroupCommitter(loop)
    try:
        with _open_store(settings, committer, files) as store:
            broker = BrokerContext(
                settings=settings,
                store=store,
                coordinator=GroupCoordinator(settings, store.offsets, loop),
                clock=SystemClock(),
                loop=loop,
                host=host,
                port=settings.port,
                unsent=connections.unsent,
            )
            check_partitions(store.partition_count, settings, files)

            maintenance = LogMaintenance(store, settings, broker.clock)
            listener = _ListenerState(connections, file_limit_alert, admission)
            try:
                await _listen(broker, committer, maintenance, listener, started_s)
            finally:
                maintenance.close()
    finally:
        committer.stop()
    return 0


def _open_store(settings: LogSettings, committer: GroupCommitter, files: int) -> LogStore:
    progress = IndexingProgress(settings.run_dir, SystemClock())
    try:
        return LogStore(settings, committer, progress.count_batch)
    except OSError as error:
        if error.errno != errno.EMFILE:
            raise
        message = f"the log has more partitions than the limit on open files of {files} allows; raise it (ulimit -n)"
        raise StopError(message) from None


async def _listen(
    broker: BrokerContext,
    committer: GroupCommitter,
    maintenance: LogMaintenance,
    listener: _ListenerState,
    started_s: float,
) -> None:
    settings = broker.settings
    loop = broker.loop
    connections = listener.connections
    admission = listener.gate
    stop_requested = asyncio.Event()
    handle_stop_signals_in_loop(loop, stop_requested.set)

    def create_connection() -> KafkaConnection:
        return KafkaConnection(broker, connections)

    try:
        server = await loop.create_server(
            create_connection if admission is None else lambda: TlsServerProtocol(admission, create_connection),
            settings.host,
            settings.port,
            start_serving=False,
            backlog=LISTEN_BACKLOG,
        )
    except OSError as error:
        raise listen_error(settings.host, settings.port, error) from None
    _require_tls_unless_loopback([str(sock.getsockname()[0]) for sock in server.sockets], settings)
    broker.port = server.sockets[0].getsockname()[1]
    await server.start_serving()
    start_s = time.monotonic() - started_s
    _LOG.info("log on %s:%d, directory %s, started in %.2f s", broker.host, broker.port, settings.dir, start_s)
    maintenance_task = loop.create_task(maintenance.run())
    status = StatusFile(Path(settings.run_dir) if settings.run_dir else None, "log")
    status_pace = StatusPace()
    while not stop_requested.is_set():
        connections.close_timed_out(loop.time())
        if admission is not None:
            admission.refresh()
        if status_pace.take_turn(len(broker.store.topics), loop.time()):
            status.write(_build_status(broker, committer, maintenance, listener, start_s))
        if maintenance_task.done():
            maintenance_task.result()
        try:
            async with asyncio.timeout(CHECK_INTERVAL_S):
                await stop_requested.wait()
        except TimeoutError:
            continue
    server.close()
    maintenance_task.cancel()
    try:
        async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
            await committer.drain()
    except TimeoutError:
        _LOG.error("the last syncs took longer than %.0f s; their records were not acknowledged", SHUTDOWN_TIMEOUT_S)
    broker.coordinator.close()
    for client in list(connections.open):
        client.close()
    await asyncio.sleep(0)
    _LOG.info("log stopped")


def _require_tls_unless_loopback(addresses: list[str], settings: LogSettings) -> None:
    """Raise SettingsError if the server would serve plain text on an address that other machines can reach."""
    external = [address for address in addresses if not is_loopback(address)]
    if external and not settings.identity:
        raise SettingsError(
            f"host {quote_value(settings.host)} can be reached from other machines, "
            "and without an identity the log speaks "
            "plain text to anybody; give --identity, the folder with its certificate, or --host 127.0.0.1"
        )


def _build_status(
    broker: BrokerContext,
    committer: GroupCommitter,
    maintenance: LogMaintenance,
    listener: _ListenerState,
    start_s: float,
) -> LogStatus:
    store = broker.store
    counters = committer.counters
    connections = listener.connections
    violation_counts: Mapping[str, Any] = connections.violations.counts()

    return LogStatus(
        host=broker.host,
        port=broker.port,
        directory=str(broker.settings.dir.absolute()),
        start_s=round(start_s, 3),
        topics=len(store.topics),
        partitions=store.partition_count,
        bytes=store.usage.bytes,
        bytes_max=broker.settings.bytes_max,
        appends=store.appends,
        bytes_cut=store.bytes_cut,
        bytes_scanned=store.bytes_scanned,
        files_set_aside=store.set_aside,
        records_expired=maintenance.expired.records,
        bytes_expired=maintenance.expired.bytes,
        compaction_passes=maintenance.counts.passes,
        compaction_records_removed=maintenance.counts.records_removed,
        compaction_bytes_removed=maintenance.counts.bytes_removed,
        compaction_batches_undecodable=maintenance.counts.batches_undecodable,
        groups=len(broker.coordinator.names),
        connections=len(connections.open),
        connections_max=broker.settings.connections_max,
        connections_idle=connections.idle_closed,
        requests=connections.requests,
        **violation_counts,
        bytes_incoming=connections.incoming.used + connections.unvalidated.used,
        bytes_unsent=connections.unsent.used,
        sync_rounds=counters.rounds,
        sync_files=counters.files,
        sync_failures=counters.failures,
        sync_seconds_total=round(counters.seconds_total, 6),
        sync_seconds_max=round(counters.seconds_max, 6),
        damage=store.describe_damage(),
        alarms=_collect_alerts(broker, committer, maintenance, listener),
    )


def _collect_alerts(
    broker: BrokerContext, committer: GroupCommitter, maintenance: LogMaintenance, listener: _ListenerState
) -> list[str]:
    """Return the service alerts for the status file."""
    store = broker.store
    client_alert = listener.connections.violations.format_alert(broker.loop.time())
    certificate_alert = listener.gate.alert if listener.gate is not None else ""
    listener_alerts = [alert for alert in (listener.too_few_files, certificate_alert, client_alert) if alert]
    alerts = [*store.describe_damage(), *store.failures[:10], *maintenance.alerts[:10], *listener_alerts]
    if store.full:
        limit = broker.settings.bytes_max
        alerts.append(
            f"{store.usage.bytes} bytes reach bytes_max of {limit}: appends are refused; delete records or raise it"
        )
    if store.set_aside:
        alerts.append(
            f"{count_of(store.set_aside, 'segment file')} set aside as .cut: the disk lost synced data; check it, and "
            f"move the .cut files out of {broker.settings.dir}"
        )
    if committer.round_s > SLOW_ROUND_S:
        alerts.append(f"a sync has been running for {committer.round_s:.0f} s; check the disk")
    return alerts
