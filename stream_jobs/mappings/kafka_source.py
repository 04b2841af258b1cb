"""A mapping that reads a Kafka topic, in a thread of its own.

**Delivery**: each record becomes rows once, also when this process is killed at any moment (`chunks.py`); only what
cannot be read may be twice in the dead letters. Offsets are committed when the log has the rows. Rows come twice where
the log, the mapping or its settings changed while a chunk was under way, and where the server has lost the offsets. A
topic that does not exist is awaited.
The rows of a chunk share batches, under the name of the topic's partition: a batch costs the same for one row and for
thousands.
**Bounds**: one chunk at a time, of RECORDS_MAX records and about CHUNK_BYTES_MAX; `stop` ends within `stop_timeout_s`
and the timeouts of one call each to server and log.
"""

from __future__ import annotations

import functools
import logging
import secrets
import select
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from edgewater.errors import RetryError
from edgewater.limits import MIB
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from stream_jobs.kafka_client import NOTE_BYTES_MAX, Position, TopicReader, TopicRecord

from .collector import Batch, Collector
from .kafka_checkpoints import BY_DEVICE, Plan, SharedEpoch, digest
from .log_writer import Entry, Letter, LogWriter
from .message_handler import Intake
from .pubacks import Taken
from .settings import MappingSettings

__all__ = ["KafkaMapping"]

_log = logging.getLogger(__name__)

CHUNK_BYTES_MAX = 4 * MIB
CHUNK_DEVICES = 250
"""After so many a chunk of an earlier version, in which each device had its own batches, took no more records."""
ALIKE_RECORDS = 100
"""So many are read at once where they are alike; they give the same batches as one by one."""
_FROM_MS = 946_684_800_000
"""2000-01-01: what is older is no time at which somebody wrote a record."""
_RETRY_S = (0.5, 5.0)
_READ_S = 0.2
_PARTITIONS_INTERVAL_S = 10.0
_WAITING_S = 1.0
"""Between two looks for new partitions, and for a topic that does not exist."""
_COMMIT_INTERVAL_S = 3600.0
"""Kafka forgets the offsets of a group that commits none for a week."""


class _UnfinishedError(Exception):
    """`stop` was called, and the log does not take what is under way."""


class KafkaMapping:
    """From `start` to `close`; `failure` is why it ended by itself."""

    def __init__(self, intake: Intake, settings: MappingSettings, clock: Clock, alarm: Callable[[str], None]) -> None:
        self._intake = intake
        self.mapping = intake.mapping
        self.counts = intake.counts
        self.state = "connecting"
        self.waiting_for = ""
        self.unacknowledged = 0
        self.durable_batches = self.durable_rows = 0
        self.failure: BaseException | None = None
        self._settings = settings
        self._clock = clock
        self._alarm = alarm
        self._servers = self.mapping.bootstrap_servers or settings.bootstrap_servers
        self._numbers = SharedEpoch(lambda: secrets.randbits(32))
        self.log_writer = LogWriter(settings, self._numbers, clock, self._count, alarm)
        self._stopping = threading.Event()
        self._stop_at_s = 0.0
        self._thread = threading.Thread(target=self._run, name=f"mapping-{self.mapping.name}", daemon=True)
        self._positions: dict[int, int] = {}
        """Partition -> the offset below which the log has all rows."""
        self._untold: set[int] = set()
        """Partitions whose position is not committed yet."""
        self._committed_at_s = 0.0

    @property
    def ready(self) -> bool:
        """Whether it takes what comes, once there is something to read."""
        return self.state in ("connected", "waiting")

    def start(self) -> None:
        """Begin."""
        self._thread.start()

    def stop(self) -> None:
        """End soon."""
        if not self._stopping.is_set():
            self._stop_at_s = time.monotonic() + self._settings.stop_timeout_s
            self._stopping.set()

    def close(self) -> None:
        """Wait for the end."""
        self.stop()
        if self._thread.ident is not None:
            self._thread.join()
        self.log_writer.close()

    def _run(self) -> None:
        backoff = Backoff(*_RETRY_S)
        try:
            while not self._stopping.is_set():
                try:
                    self._read(backoff)
                except RetryError as error:
                    if self.state != "disconnected":
                        _log.warning("mapping %s: %s", self.mapping.name, error)
                    self.state = "disconnected"
                    self._stopping.wait(backoff.next_s())
            self._close_epoch()
        except _UnfinishedError:
            _log.info("mapping %s: ended with a chunk under way, which the next start goes on with", self.mapping.name)
        except BaseException as error:  # noqa: BLE001 - the process's thread raises it
            self.failure = error
        finally:
            self.state = "stopped"

    # Reading

    def _read(self, backoff: Backoff) -> None:
        """Connect and read until `stop`."""
        reader = TopicReader(
            self._servers,
            self.mapping.kafka,
            f"edgewater-mapping-{self.mapping.name}",
            client_id=f"edgewater-{self._settings.name}",
            timeout_s=self._settings.log_timeout_s,
            identity=self.mapping.identity if self.mapping.bootstrap_servers else self._settings.identity,
        )
        try:
            self._until(lambda: self.log_writer.ready)
            if not self._numbers.epoch:
                self._numbers.begin(self._clock.time_us())
            self._positions.clear()
            self._untold.clear()
            look_at_s = 0.0
            while not self._stopping.is_set():
                began_s = time.monotonic()
                if began_s >= look_at_s:
                    look_at_s = began_s + (_PARTITIONS_INTERVAL_S if self._find_partitions(reader) else _WAITING_S)
                    backoff.reset()
                if not self._positions:
                    self._stopping.wait(_READ_S)
                    continue
                found = reader.read(_READ_S)
                for partition, records in found.items():
                    self._take(reader, partition, records)
                if not found:
                    self._tell(reader)
                elif not reader.behind:
                    # Rows of a device are collected into one batch.
                    self._stopping.wait(began_s + self._settings.flush_interval_s - time.monotonic())
            self._tell(reader)
        finally:
            reader.close()

    def _find_partitions(self, reader: TopicReader) -> bool:
        """Begin with partitions that are new; whether there are any at all."""
        partitions = reader.partitions()
        if not partitions:
            if not self.waiting_for:
                self.waiting_for = f"the Kafka topic {self.mapping.kafka} at {self._servers}"
                _log.warning("mapping %s waits for %s, which does not exist yet", self.mapping.name, self.waiting_for)
            self.state = "waiting"
            return False
        new = partitions - self._positions.keys()
        for partition in sorted(new):
            self._positions[partition] = self._position(reader, partition)
        if new:
            reader.begin(self._positions)
        self.waiting_for = ""
        self.state = "connected"
        return True

    def _position(self, reader: TopicReader, partition: int) -> int:
        """Where to go on, after what an earlier process had under way."""
        (first, end), committed = reader.kept(partition), reader.committed(partition)
        if committed is None:
            return first
        plan = Plan.read(committed.note)
        position = committed.offset if plan is None else plan.end
        if position > end:
            self._alarm(f"{self._named(partition)} ends at {end} and had {position} records: all are read anew")
            return first
        if committed.offset < first:
            self._alarm(
                f"{self._named(partition)} has lost its records from {committed.offset} to {first - 1} before all were "
                "read; keep them for longer (retention.ms)"
            )
        elif plan is not None:
            self._take(reader, partition, reader.between(partition, committed.offset, plan.end), plan)
        return max(position, first)

    def _named(self, partition: int) -> str:
        return f"mapping {self.mapping.name}: {self.mapping.kafka}/{partition}"

    def _tell(self, reader: TopicReader) -> None:
        """Commit what is done, where no plan has said it."""
        now_s = time.monotonic()
        if now_s - self._committed_at_s > _COMMIT_INTERVAL_S:
            self._untold.update(self._positions)
        if self._untold:
            reader.commit({partition: Position(self._positions[partition]) for partition in self._untold})
            self._untold.clear()
            self._committed_at_s = now_s

    # Chunks

    def _take(
        self, reader: TopicReader, partition: int, records: Sequence[TopicRecord], plan: Plan | None = None
    ) -> None:
        """Rows of these records into the log, one chunk after the other; `plan` is an earlier process's for them."""
        while records:
            time_us = self._clock.time_us() if plan is None else plan.time_us
            by_device = plan is not None and plan.version == BY_DEVICE
            session = "" if by_device else f"mapping.{self.mapping.name}.{partition}"
            taken, batches, letters = self._decoded(records, time_us, session)
            end, found = records[taken - 1].offset + 1, digest(self.log_writer.log_id, batches)
            resumed = plan is not None and plan.digest == found
            if plan is not None and resumed:
                plan.resume(self._numbers, batches)
            else:
                note = Plan.of(end, time_us, found, self._numbers, batches).note()
                assert len(note) <= NOTE_BYTES_MAX, "a number for each stream"
                self._untold.discard(partition)
                told = {other: Position(self._positions[other]) for other in self._untold}
                reader.commit({**told, partition: Position(records[0].offset, note)})
                self._untold.clear()
            self.unacknowledged = taken
            self._append([*batches, *letters])
            self.unacknowledged = 0
            self._positions[partition] = end
            self._untold.add(partition)
            if resumed or len(self._numbers) > self._settings.devices_max:
                self._new_epoch()
            records, plan = records[taken:], None

    def _decoded(
        self, records: Sequence[TopicRecord], time_us: int, session: str
    ) -> tuple[int, list[Batch], list[Letter]]:
        """How many records make a chunk, and what they become: the same for the same records. `session` is the name
        under which all of them go; empty: each device's its own."""
        session_of = (lambda _: session) if session else None
        collector, letters, taken = Collector(self._settings.batch_rows_max, session_of), [], 0
        devices: set[str] = set()
        topic_of = functools.cache(self.mapping.topic_of)
        add_alike = functools.partial(collector.add_alike, self.mapping, session, CHUNK_BYTES_MAX)
        for first in range(0, len(records), ALIKE_RECORDS):
            some = records[first : first + ALIKE_RECORDS]
            topics, payloads = [topic_of(one.key) for one in some], [one.value or b"" for one in some]
            received_us = [ms * 1000 if (ms := one.timestamp or 0) >= _FROM_MS else time_us for one in some]
            if session and self._intake.take_alike(topics, payloads, received_us, add_alike):
                taken += len(some)
                continue
            for topic, payload, at_us in zip(topics, payloads, received_us, strict=True):
                if (not session and len(devices) >= CHUNK_DEVICES) or collector.bytes >= CHUNK_BYTES_MAX:
                    break
                taken += 1
                items, letter = self._intake.take(topic, payload, at_us)
                if letter is not None:
                    letters.append(Letter("", topic, letter, None))
                for item in items:
                    collector.add(self.mapping, item, Taken(0, 0))
                    devices.add(item.device)
            if taken < first + len(some):
                break
        self._intake.tell()
        return taken, collector.take(everything=True), letters

    # The log

    def _append(self, entries: Sequence[Entry]) -> None:
        """Returns when the log has them."""
        for entry in entries:
            self.log_writer.put(entry)
        self._until(lambda: not self.log_writer.entries)

    def _until(self, done: Callable[[], bool]) -> None:
        """Let the log's side work until `done`. _UnfinishedError where that is not in time."""
        writer = self.log_writer
        while True:
            writer.tick(self._clock.monotonic_s())
            writer.send()
            writer.settle()
            if done():
                return
            if self._stopping.is_set() and (not writer.ready or time.monotonic() >= self._stop_at_s):
                raise _UnfinishedError
            select.select([writer.fileno()], [], [], 0.1)

    def _new_epoch(self) -> None:
        self._close_epoch()
        self._numbers.begin(self._clock.time_us())

    def _close_epoch(self) -> None:
        """The devices send nothing more in this epoch."""
        self._append([Letter(device, "", value, None) for device, value in self._numbers.closed(everything=True)])

    def _count(self, entry: Entry) -> None:
        if isinstance(entry, Batch):
            self.durable_batches += 1
            self.durable_rows += entry.rows

    def status(self) -> dict[str, Any]:
        """For the status file."""
        return {
            "mapping": self.mapping.name,
            "topic": self.mapping.topic,
            "kafka": self.mapping.kafka,
            "state": self.state,
            "unacknowledged": self.unacknowledged,
            **vars(self.counts),
        }
