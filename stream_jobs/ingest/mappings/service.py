"""The mapping process: receive third-party messages and append their rows to the message log.

A mapping is a set of rules that turns such messages into rows. "Session" here means an MQTT session. A "producer
session" is something else: a numbered series of batches in the log (see `writing/collector.py`).

A single thread runs an event loop, which reaches MQTT, Kafka and HTTP through the interface in `source.py`. Rows are
collected until a source wants a flush, and appended as batches. A quiet site flushes less often; see
`writing/quiet_rhythm.py`. Saved mappings replace the running ones without a restart; see `reloader.py` and
`sources.py`. If several services have a mapping, only its owner runs it; see `standby/`.

Guarantees: at least once. A message is acknowledged to its broker once the log has its rows (acks=all). `kill -9` loses
nothing that the broker's session holds: unacknowledged messages are redelivered and may be written twice. Messages
published while this process is down are lost if the broker keeps no sessions or if they have QoS 0. The broker of `up`
keeps both, and its messages are written once; see `outbox/`. After SIGTERM the process flushes and acknowledges its
rows, closes its producer sessions, and exits within `stop_timeout_s`.

Limits: at most `in_flight_bytes_max` are not yet durable. Beyond that the sources get backpressure. The mappings are
served in turn. Dead letters are rate-limited as in the bridge.
"""

import logging
import math
import secrets
import select
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from edgewater.status.base import ServiceState
from edgewater.status.dead_letter_watch import DeadLetterWatch
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import Clock, SystemClock
from edgewater.text.plurals import count_of
from stream_jobs.cluster.hosts import is_in_cluster
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.source import Role, SourceContext
from stream_jobs.ingest.mappings.stack_journal import JournalAccess
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord, LogEntry
from stream_jobs.ingest.mappings.writing.collector import BatchCollector, BatchNumbering
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch
from stream_jobs.ingest.mappings.writing.quiet_rhythm import QuietRhythm
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.service_alerts import ServiceAlertLog
from stream_jobs.shared_status.presence_files import PresenceFiles

from .enrolled_devices import EnrollmentFile
from .liveness.activity import DeviceActivity
from .outages import MappingOutages, add_decoder_outages
from .outbox.erasure_wait import ErasureWait
from .outbox.outbox import Outbox
from .reloader import MappingReloader
from .settings import MappingSettings
from .sources import MappingSources
from .standby.ownership import MappingOwnership

_log = logging.getLogger(__name__)

_GATHER_S = 0.004
"""The delay before each read in a flood. A wake-up costs this process and the broker more than a message does."""
_DECODER_WAIT_S = 0.001
"""At a shutdown, this keeps the loop from spinning while a decoder of the user's works."""
_DRAIN_SHARE = 0.5
"""This part of `stop_timeout_s` is reserved for writing what has been decoded."""
_STATUS_INTERVAL_S = 0.5
_DEVICES_INTERVAL_S = 2.0
_TICK_INTERVAL_S = 0.1


class MappingService:
    """The mapping process's event loop. `run()` blocks until `stop()` is called."""

    def __init__(
        self,
        settings: MappingSettings,
        mappings: Sequence[Mapping],
        clock: Clock | None = None,
        *,
        reloader: MappingReloader | None = None,
        joins_group: bool = False,
        log_writer: Callable[..., MappingLogWriter] = MappingLogWriter,
    ) -> None:
        """Set up the service without connecting. Raise SettingsError if the settings are invalid.

        `reloader` watches the file from which it has loaded `mappings`. Unless the service `joins_group`, it owns all
        of them without an election.
        """
        self._reloader = reloader
        self._settings = settings
        self._clock = clock or SystemClock()
        self._alerts = ServiceAlertLog()
        self._devices = PresenceTracker(settings.devices_max)
        self._devices_lock = threading.Lock()

        self._numbers = BatchNumbering(settings.devices_max, lambda: secrets.randbits(32))
        self._log_writer = log_writer(settings, self._numbers, self._clock, self._on_durable, self._alert)
        self._collector = BatchCollector(settings.batch_rows_max, self._log_writer.sessions.name_for_device)
        self._rhythm = QuietRhythm(settings, self._clock)
        journal = JournalAccess.from_environment()
        self._outbox = None if journal is None else self._open_outbox(journal.folder)
        self._enrollment_file = None if journal is None else EnrollmentFile(journal.folder)

        self._context = SourceContext(
            settings=settings,
            clock=self._clock,
            alert=self._alert,
            record_alert=self._record_alert,
            collector=self._collector,
            rhythm=self._rhythm,
            log_writer=self._log_writer,
            outbox=self._outbox,
            flush_journaled=self._flush_journaled,
        )
        self._sources = MappingSources(
            self._context, self._record_devices, Role.UNDECIDED if joins_group else Role.OWNER
        )
        self._sources.set_mappings(mappings)
        self._ownership = MappingOwnership(settings, self._sources) if joins_group else None

        self._status = StatusFile(settings.run_dir or None, settings.name)
        self._outages = MappingOutages()
        self._dead_letter_watch = DeadLetterWatch()
        self._device_files = PresenceFiles(settings.run_dir, settings.name, self._devices, self._clock.time_us())

        self._stopping = False
        self._ready: bool | None = None
        self._tick_at_s = self._status_at_s = self._devices_at_s = 0.0

    def _open_outbox(self, folder: Path) -> Outbox:
        wait = None
        if is_in_cluster():
            wait = ErasureWait(Path(self._settings.run_dir), self._log_writer, self._clock, self._alert)
        return Outbox(folder, self._log_writer, self._clock, self._alert, wait)

    def stop(self) -> None:
        """Ask the loop to stop. Safe to call from a signal handler."""
        self._stopping = True
        self._log_writer.wake()

    def run(self) -> None:
        """Run until `stop()` is called, then shut down cleanly. Raise StopError if an operator has to intervene."""
        try:
            while not self._stopping:
                self._run_once()
            self._shut_down()
            with self._devices_lock:
                self._device_files.write_last(self._clock.time_us())
        finally:
            self._sources.close()
            if self._ownership is not None:
                self._ownership.close()
            self._write_status("stopped")
            self._log_writer.close()

    # One iteration of the loop

    def _run_once(self) -> None:
        now_s = self._clock.monotonic_s()
        if now_s >= self._tick_at_s:
            self._tick(now_s)

        self._serve_turns(self._poll_sockets(now_s))
        self._flush_if_due(self._clock.monotonic_s())
        self._append_and_acknowledge()

        now_s = self._clock.monotonic_s()
        if self._sources.is_ready != self._ready:
            self._ready = self._sources.is_ready
            self._status_at_s = now_s
            self._tick_at_s = min(self._tick_at_s, now_s + _TICK_INTERVAL_S)
        if now_s >= self._status_at_s:
            self._status_at_s = now_s + _STATUS_INTERVAL_S
            self._write_status("running")
        if now_s >= self._devices_at_s:
            self._devices_at_s = now_s + _DEVICES_INTERVAL_S
            self._write_devices()

    def _tick(self, now_s: float) -> None:
        if self._reloader is None:
            self._sources.handle_failures()
        else:
            self._reloader.tick(self._sources, now_s)
        self._sources.tick(now_s)
        if self._sources.uses_log_writer:
            self._log_writer.tick(now_s)
        if self._outbox is not None:
            self._outbox.follow_log(now_s)
        if self._ownership is not None:  # This comes after the log's turn, which may take longer than a lease.
            self._ownership.tick(is_log_ready=self._log_writer.ready)

        # Without the log, the service cannot tell whether its partner has returned and has taken a session.
        is_cut_off = self._ownership is not None and self._ownership.may_share_sessions and not self._log_writer.ready
        for source in self._sources:
            source.keep_connected(now_s, is_cut_off=is_cut_off)

        self._tick_at_s = now_s + _TICK_INTERVAL_S
        if self._is_steady():
            self._tick_at_s = max(self._tick_at_s, self._status_at_s)  # The two then share a wake-up.

    def _is_steady(self) -> bool:
        """Return True if nothing waits for the next tick, as a connection, a reload, a lease or an HTTP request may."""
        sources = self._sources
        if self._reloader is not None and self._reloader.is_reloading:
            return False
        if self._ownership is not None and self._ownership.has_had_partner:
            return False
        if sources.is_draining or self._log_writer.pending_count:
            return False
        return sources.is_ready and all(source.is_steady() for source in sources)

    def _write_devices(self) -> None:
        """List the devices, except for those that another service hears now and that would look silent here."""
        roles = {mapping.name: self._sources.get_role(mapping.name) for mapping in self._sources.mappings}
        source_ids = self._ownership.source_ids if self._ownership else {}
        owned = frozenset((name, source_ids.get(name, ())) for name, role in roles.items() if role is Role.OWNER)
        handed_over = {name for name, role in roles.items() if role is Role.STANDBY}
        with self._devices_lock:
            self._devices.set_watched({mapping.name: mapping.watch for mapping in self._sources.mappings})
            if handed_over:
                self._devices.forget_mappings(handed_over if owned else handed_over | {""})
            self._device_files.write(self._clock.time_us(), owned)

        expectations = self._devices.expectations
        self._sources.sent_readings.forget_deleted(expectations.deleted_us)
        erased_us = {} if self._outbox is None else self._outbox.erasures.erased_at_us
        self._sources.owner_file.owners.release_forgotten([expectations.retired_us, erased_us], expectations.deleted_us)
        self._sources.owner_file.save()

    def _append_and_acknowledge(self) -> None:
        # Each append costs a sync, so during a backlog the full batches of several turns wait for the next flush.
        if self._collector.has_full_batches and not self._has_backlog():
            self._flush_journaled()
            self._sources.owner_file.save()
            for batch in self._collector.take_batches(everything=False):
                self._log_writer.put(batch)

        for device, value in self._numbers.close_idle_sessions():
            self._log_writer.put(EncodedRecord(device, "", value, None))
        if self._outbox is None or not self._outbox.holds_appends:
            self._log_writer.send()
        self._log_writer.process_results()
        if self._outbox is not None:
            self._outbox.release_confirmed()

        for source in self._sources.active:
            source.acknowledge()

    def _has_backlog(self) -> bool:
        return self._context.has_capacity() and any(source.has_backlog() for source in self._sources.active)

    def _poll_sockets(self, now_s: float) -> dict[int, int]:
        """Wait for I/O or for the next timer, and return the events by file descriptor."""
        due_s = min(self._tick_at_s, self._flush_due_s())
        poll = select.poll()
        poll.register(self._log_writer.fileno(), select.POLLIN)
        has_work = False
        for source in self._sources.active:
            has_work |= source.register(poll, now_s)
        if has_work:
            return dict(poll.poll(0))

        if any(source.is_flooded() for source in self._sources.active):
            time.sleep(_GATHER_S)
            now_s += _GATHER_S
        return dict(poll.poll(max(0.0, due_s - now_s) * 1000))

    def _serve_turns(self, ready: dict[int, int]) -> None:
        """Give each mapping a turn. Those that find no capacity left go first the next time."""
        while self._outbox is not None and self._outbox.poll():  # An erasure may end during a slow save.
            self._flush()
        if self._enrollment_file is not None:
            self._context.enrollment = self._enrollment_file.read()

        turns = self._sources.turns
        served_count = 0
        for serve in turns:
            served_count += self._context.has_capacity()
            serve(ready)
        self._sources.turns = turns[served_count:] + turns[:served_count]

    # Messages

    def _record_devices(self, activity: DeviceActivity) -> None:
        """Update the presence tracker. The threads of Kafka mappings call this too."""
        mapping = activity.mapping
        time_us = self._clock.time_us()
        with self._devices_lock:
            had_evicted = self._devices.has_evicted
            activity.record_in(self._devices, time_us)
            if self._devices.has_evicted and not had_evicted:
                self._alert(
                    f"the mappings have had more than {self._settings.devices_max:,} devices, so the silence of some "
                    f"may go unnoticed; check the device names of mapping {mapping}, or raise [mapping] devices_max"
                )

    def _flush_due_s(self) -> float:
        due_s = math.inf
        for source in self._sources.active:
            due_s = min(due_s, source.get_flush_due_s())
        return due_s

    def _flush_if_due(self, now_s: float) -> None:
        if now_s >= self._flush_due_s():
            self._flush()

    def _flush(self) -> None:
        now_s = self._clock.monotonic_s()
        held_s = self._rhythm.measure_held_s(now_s)
        self._rhythm.on_flush(now_s)
        for source in self._sources:
            source.on_flush(now_s)

        self._sources.owner_file.save()
        for batch in self._collector.take_batches(everything=True):
            batch.held_s = held_s
            self._log_writer.put(batch)
        if self._outbox is not None:
            self._outbox.save()

    def _flush_journaled(self) -> None:
        """Flush if journaled messages are not saved yet. It takes all batches, because a message may be in several."""
        if self._outbox is not None and self._outbox.marks.has_advanced:
            self._flush()

    def _on_durable(self, entry: LogEntry) -> None:
        """Release the messages that were waiting for an entry that is now durable."""
        for source in self._sources.active:
            source.on_durable()
        if isinstance(entry, MappedBatch):
            for message in entry.taken:
                message.left -= 1
            if self._outbox is not None:
                self._outbox.note_stored(entry)
        elif entry.taken is not None:
            entry.taken.left -= 1

    # Shutdown and status

    def _shut_down(self) -> None:
        """Flush the rows, wait until they are durable, acknowledge their messages, and close the producer sessions."""
        deadline_s = time.monotonic() + self._settings.stop_timeout_s
        for source in self._sources:
            source.stop()
        self._decode_accepted(deadline_s - _DRAIN_SHARE * self._settings.stop_timeout_s)

        self._flush()
        self._drain(deadline_s)
        if self._outbox is not None:
            self._outbox.clear_confirmed()

        for device, value in self._numbers.close_idle_sessions(everything=True):
            self._log_writer.put(EncodedRecord(device, "", value, None))
        self._drain(deadline_s)
        _log.info("stopped with %s in flight", count_of(self._log_writer.pending_count, "append"))

    def _decode_accepted(self, deadline_s: float) -> None:
        """Serve the sources in turn, so that a decoder that hangs costs only its own messages their acknowledgement."""
        busy = list(self._sources)
        while busy and self._log_writer.ready and time.monotonic() < deadline_s:
            busy = [source for source in busy if source.decode_accepted()]
            if busy:
                self._append_and_acknowledge()
                time.sleep(_DECODER_WAIT_S)

    def _drain(self, deadline_s: float) -> None:
        self._append_and_acknowledge()
        while self._log_writer.pending_count and self._log_writer.ready and time.monotonic() < deadline_s:
            select.select([self._log_writer.fileno()], [], [], min(0.1, max(0.0, deadline_s - time.monotonic())))
            self._append_and_acknowledge()
        for source in self._sources:
            source.send_acknowledgements()

    def _alert(self, text: str) -> None:
        self._alerts.raise_alert(text, self._clock.time_us() / 1e6, _log)

    def _record_alert(self, text: str) -> None:
        self._alerts.record(text, self._clock.time_us() / 1e6)

    def _write_status(self, state: ServiceState) -> None:
        status = self._sources.describe()
        status.state = state
        status.in_flight_bytes += self._collector.bytes
        status.devices = len(self._devices)
        add_decoder_outages(status, self._sources.mappings)
        self._outages.add_to_status(status, self._clock.monotonic_s())

        dead_letters = {f"mapping {entry['mapping']}": entry["dead_letters"] for entry in status.mappings}
        status.notices = [*self._dead_letter_watch.update(dead_letters, time.monotonic()), *status.notices]
        if self._reloader is not None:
            self._reloader.add_to_status(status)
        if self._ownership is not None:
            self._ownership.add_to_status(status)

        problems = self._outbox.list_problems() if self._outbox else []
        for source in self._sources:
            problems += source.list_problems()
        alert_fields = self._alerts.get_status_fields(problems)
        self._status.write(msgspec.structs.replace(status, **alert_fields))
