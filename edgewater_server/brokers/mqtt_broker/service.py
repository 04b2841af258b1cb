"""Run the embedded MQTT broker as a process (`edgewater mqtt run`) until SIGTERM or SIGINT.

edgewater mqtt run --host 127.0.0.1 --port 0 --run-dir RUN
edgewater mqtt run --host 0.0.0.0 --port 8883 --identity DIR
"""

import asyncio
import logging
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from edgewater.errors import SettingsError
from edgewater.protocol.mqtt_url import MqttAddress
from edgewater.status.brokers import MqttStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.system.operating_system import raise_open_file_limit
from edgewater.system.processes.stop_signals import handle_stop_signals_in_loop
from edgewater.tls.identity import server_context
from edgewater_server.brokers.log_server.open_file_limits import RESERVED_FILES

from .acl import AccessControlList, build_rules, parse_grants
from .broker import EmbeddedBroker
from .command_topics import CommandTopicsFile
from .heap_trimming import HeapTrimmer
from .mapping_sessions import SessionSource
from .rebirth_grants import RebirthGrantsFile
from .settings import MqttSettings

_log = logging.getLogger(__name__)
_STATUS_INTERVAL_S = 1.0


def validate_settings(settings: MqttSettings) -> None:
    """Raise SettingsError for plain text on a non-loopback address, or for a missing or unusable certificate."""
    if settings.plain_text_port and not settings.passwords:
        raise SettingsError(
            "plain_text_port is for devices with a password; start `edgewater up` with --host, or add identity and "
            "passwords"
        )
    if settings.identity:
        server_context(Path(settings.identity))
        return
    if not is_loopback(settings.host):
        raise SettingsError(
            f"without identity the broker speaks plain text and accepts anyone, so it does not listen on "
            f"{settings.host}; add --identity DIR (key.pem, certificate.pem, authorities.pem), or listen on 127.0.0.1"
        )
    if settings.local_port or settings.grants or settings.passwords or settings.plain_text_port:
        raise SettingsError(
            "local_port, grants, passwords and plain_text_port belong to a broker with identity; add it (`up --host` "
            "does), or leave them out"
        )


class _SavedAccess:
    """The part of the access rules that follows the saved controls and mappings."""

    def __init__(self, settings_file: Path) -> None:
        self._controls = CommandTopicsFile(settings_file)
        self._rebirths = RebirthGrantsFile(settings_file)

    def apply_changes(self, broker: EmbeddedBroker) -> None:
        if (commands := self._controls.poll()) is not None:
            broker.set_commands(commands)
        if (rules := self._rebirths.poll()) is not None:
            broker.set_rebirth_rules(rules)


async def _serve(run_dir: Path | None, broker: EmbeddedBroker, saved_access: _SavedAccess | None) -> int:
    settings = broker.settings
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    handle_stop_signals_in_loop(loop, stopping.set)
    if saved_access is not None:
        saved_access.apply_changes(broker)
    await broker.start()
    _log.info("MQTT broker at %s", MqttAddress(settings.host, broker.port, bool(settings.identity)))
    status = StatusFile(run_dir, "mqtt")
    heap = HeapTrimmer()

    while not stopping.is_set():
        status.write(
            MqttStatus(
                host=settings.host,
                port=broker.port,
                local_port=settings.local_port,
                handshakes_refused=broker.refused_clients.count,
                refused_clients=broker.refused_clients.list_lasting(time.monotonic()),
                journal_problems=() if broker.mappings is None else broker.mappings.list_problems(),
                unread_topics=broker.unread_topics.list_entries(broker.port),
                **broker.refusals.status_fields(),
                **broker.counters(),
            )
        )
        try:
            async with asyncio.timeout(_STATUS_INTERVAL_S):
                await stopping.wait()
        except TimeoutError:
            broker.reload_certificates()
            broker.reload_passwords()
            if saved_access is not None:
                saved_access.apply_changes(broker)
            heap.tick(broker.router.received_bytes)
            if broker.mappings is not None:
                broker.mappings.tick()
    await broker.shutdown()
    return 0


def run(
    run_dir: Path | None,
    settings: MqttSettings,
    mapped: Iterable[str] = (),
    session_source: SessionSource | None = None,
    settings_file: Path | None = None,
) -> int:
    """Serve until SIGTERM or SIGINT, then return 0. `mapped` holds the topic filters that mappings may read.

    The controls and the mappings with `rebirth` in `settings_file` get their topics, and changes apply at once.

    Raise StopError if a port cannot be bound, and SettingsError for plain text on a non-loopback address.
    """
    validate_settings(settings)

    available_files = raise_open_file_limit() - RESERVED_FILES
    if available_files < settings.connections_max:
        _log.warning(
            "the limit on open files allows %d connections; raise it (ulimit -n, LimitNOFILE= of systemd)",
            available_files,
        )
        settings = replace(settings, connections_max=available_files)
    access = AccessControlList(build_rules(mapped=mapped, grants=parse_grants(settings.grants)))
    saved_access = _SavedAccess(settings_file) if settings_file is not None and settings.identity else None
    return asyncio.run(_serve(run_dir, EmbeddedBroker(settings, access, session_source, run_dir), saved_access))
