"""Run a mapping (a set of rules that turns third-party messages into rows) on a Kafka topic, in its own thread.

Records are processed in chunks, each from one partition of the topic. Every batch has a fixed overhead, so the rows of
a chunk share batches, whichever devices they come from. In place of a device, these batches carry a made-up producer
name for the topic's partition. If the topic does not exist, the mapping waits for it.

If the mapping stores tombstones, a record without a value becomes a row of NULLs, and `tied_times.py` orders the rows
of a key that have the same timestamp.

Guarantees: each record becomes rows exactly once, even if the process is killed at any time (see
`checkpoints.py`). An undecodable record may become two dead letters, which a replay stores once. Offsets are
committed once the rows are in the log.
Rows are duplicated if the log, the mapping or its settings changed while a chunk was in flight, or if Kafka
has lost the committed offsets. An edit that `set_handler()` passes takes effect between two chunks.

Limits: one chunk of at most RECORDS_MAX records and about `chunks.CHUNK_BYTES_MAX` is processed at a time. After
`stop()`, the thread exits within `stop_timeout_s` plus the timeouts of one call to the source and one to the log.
"""

import contextlib
import dataclasses
import logging
import secrets
import select
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence

from edgewater.errors import RetryError
from edgewater.system.backoff import Backoff
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.append_queue import EncodedRecord, LogEntry
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mappings.writing.marks import MarkWriter
from stream_jobs.kafka.client import OFFSET_METADATA_BYTES_MAX, SourceOffset, TopicReader, TopicRecord
from stream_jobs.kafka.client.access_check import AccessChecker
from stream_jobs.service_alerts import DataLoss

from .checkpoints import VERSION_BATCH_PER_DEVICE, ChunkPlan, SingleSessionNumbering, compute_chunk_digest
from .chunks import ChunkDecoder, report_binary_keys
from .decoder_wait import DecoderWait
from .tied_times import TiedTimes, find_lookback_start

_log = logging.getLogger(__name__)

_LOOKBACK_STEP = 250
"""This many earlier records are in memory at once while their ties are counted."""
_RETRY_S = (0.5, 5.0)
_READ_TIMEOUT_S = 0.2
_PARTITIONS_INTERVAL_S = 10.0
"""The time between checks for new partitions."""
_MISSING_TOPIC_INTERVAL_S = 1.0
"""The time between checks for a topic that does not exist yet."""
_PROBE_INTERVAL_S = 5.0
"""After this long without a record, the mapping checks that its cluster still answers."""
_COMMIT_INTERVAL_S = 3600.0
"""Offsets are recommitted this often, because Kafka expires those of a group that commits nothing for a week."""


class _UnfinishedError(Exception):
    """`stop()` was called, and the log did not accept the pending appends in time."""


class KafkaMapping:
    """Reads the topic from `start()` to `close()`. `failure` holds the exception if the thread has crashed."""

    def __init__(
        self, handler: MappingMessageHandler, settings: MappingSettings, clock: Clock, alarm: Callable[[str], None]
    ) -> None:
        self._handler = self._latest_handler = handler
        self.mapping = handler.mapping
        self.state = "connecting"
        self.waiting_for = ""
        self.unreadable_problem = ""
        """Which partitions are stuck at a batch that cannot be read, and why."""
        self._decoder_wait = DecoderWait(self._is_out_of_time)
        self.unacknowledged = 0
        self.failure: BaseException | None = None

        self._settings = settings
        self._clock = clock
        self._alarm = alarm
        self._source = self.mapping.source or settings.log_connection
        self._numbers = SingleSessionNumbering(lambda: secrets.randbits(32))
        self.log_writer = MappingLogWriter(settings, self._numbers, clock, lambda _entry: None, alarm)
        self.marks = MarkWriter(settings.site, settings.run_dir, clock, self._append)
        self.is_removed = False

        self._stopping = threading.Event()
        self._stop_at_s = 0.0
        self._thread = threading.Thread(target=self._run, name=f"mapping-{self.mapping.name}", daemon=True)

        self._positions: dict[int, int] = {}
        """For each partition, the offset below which all rows are in the log."""
        self._uncommitted: set[int] = set()
        """The partitions whose position has not been committed yet."""
        self._ties: dict[int, TiedTimes] = defaultdict(TiedTimes)
        self._committed_at_s = 0.0
        self._is_cluster_answering = True
        self._probe_at_s = 0.0

    @property
    def ready(self) -> bool:
        """True if the mapping is reading, or only waiting for its topic to be created."""
        return self.state in ("connected", "waiting")

    @property
    def is_running(self) -> bool:
        return self._thread.is_alive()

    @property
    def is_started(self) -> bool:
        return self._thread.ident is not None

    @property
    def is_starting(self) -> bool:
        return self.state == "connecting"

    @property
    def registry_problem(self) -> str:
        return self._decoder_wait.registry_problem

    def _is_out_of_time(self) -> bool:
        return self._stopping.is_set() and time.monotonic() >= self._stop_at_s

    def can_continue_with(self, mapping: Mapping) -> bool:
        # A standby's reader has no position, and must start in the consumer group of the latest name.
        has_same_topic = (self.mapping.kafka, self.mapping.source) == (mapping.kafka, mapping.source)
        return self.is_started and self.failure is None and has_same_topic

    def set_handler(self, handler: MappingMessageHandler) -> None:
        """Continue with an edited or renamed mapping of the same topic, once no chunk is in flight."""
        self._latest_handler = handler

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Ask the thread to stop, without waiting for it."""
        if not self._stopping.is_set():
            self._stop_at_s = time.monotonic() + self._settings.stop_timeout_s
            self._stopping.set()

    def close(self) -> None:
        """Stop the thread and wait for it."""
        self.stop()
        if self.is_started:
            self._thread.join()
        self.log_writer.close()

    def _run(self) -> None:
        backoff = Backoff(*_RETRY_S)
        try:
            while not self._stopping.is_set():
                try:
                    self._consume(backoff)
                except RetryError as error:
                    if self.state != "disconnected":
                        _log.warning("mapping %s: %s", self.mapping.name, error)
                    self.state = "disconnected"
                    self._stopping.wait(backoff.next_s())
            if self.is_removed and self._numbers.epoch:
                self.marks.end(self.mapping)
            self._close_session()
        except _UnfinishedError:
            _log.info("mapping %s: stopped with a chunk in flight; the next start will resume it", self.mapping.name)
        except BaseException as error:  # noqa: BLE001 - the main thread reraises it
            self.failure = error
        finally:
            self.state = "stopped"

    # Reading

    def _consume(self, backoff: Backoff) -> None:
        """Connect and process records until `stop()` is called."""
        group = self.mapping.consumer_name
        if self._source.has_security_settings:
            # To the reader, a topic that it may not read looks like one that does not exist yet. Only a refusal
            # counts here, because the reader reports an outage itself.
            with contextlib.suppress(RetryError), contextlib.closing(AccessChecker(self._source)) as checker:
                checker.check_source(self.mapping.kafka, group)

        reader = self._open_reader(group)
        try:
            self._run_writer_until(lambda: self.log_writer.ready)
            if not self._numbers.epoch:
                self._numbers.start_session(self._clock.time_us())
            self._handler.on_connect()
            self._positions.clear()
            self._ties.clear()
            self._uncommitted.clear()
            self._is_cluster_answering = True

            discover_at_s = 0.0
            while not self._stopping.is_set():
                started_s = time.monotonic()
                if started_s >= discover_at_s:
                    if self._discover_partitions(reader):
                        discover_at_s = started_s + _PARTITIONS_INTERVAL_S
                    else:
                        discover_at_s = started_s + _MISSING_TOPIC_INTERVAL_S
                    backoff.reset()

                if self._latest_handler.mapping is not self.mapping:
                    reader = self._switch_handler(reader, self._latest_handler)
                self.marks.update(self.mapping, reader, () if self.waiting_for else self._positions)
                if not self._positions:
                    self._stopping.wait(_READ_TIMEOUT_S)
                    continue

                fetched = reader.read(_READ_TIMEOUT_S)
                self._check_cluster(reader, has_fetched=bool(fetched))
                self._report_unreadable(reader)
                for partition, records in fetched.items():
                    self._process_records(reader, partition, records)
                if not fetched:
                    self._commit_positions(reader)
                elif not reader.is_behind:
                    # Let more records accumulate, so that their rows share a batch.
                    self._stopping.wait(started_s + self._settings.ordinary_flush_interval_s - time.monotonic())

            self._commit_positions(reader)
        finally:
            reader.close()

    def _open_reader(self, group: str) -> TopicReader:
        return TopicReader(
            self._source,
            self.mapping.kafka,
            group,
            client_id=f"edgewater-{qualify_name(self._settings.name)}",
            timeout_s=self._settings.log_timeout_s,
        )

    def _switch_handler(self, reader: TopicReader, handler: MappingMessageHandler) -> TopicReader:
        """Use `handler` for all further records, and return the reader for its consumer group."""
        # This replaces the last chunk's plan, which only the earlier version could resume.
        self._commit_positions(reader)
        if handler.mapping.name != self.mapping.name:
            successor = self._open_successor(handler.mapping.consumer_name)
            reader.close()
            reader = successor
        self._handler = handler
        self.mapping = handler.mapping
        return reader

    def _open_successor(self, group: str) -> TopicReader:
        """Return a reader that continues at the current positions in the consumer group of a renamed mapping."""
        reader = self._open_reader(group)
        try:
            if self._positions:
                reader.assign(self._positions)
                reader.commit({partition: SourceOffset(offset) for partition, offset in self._positions.items()})
        except BaseException:
            reader.close()
            raise
        return reader

    def _discover_partitions(self, reader: TopicReader) -> bool:
        """Start reading any new partitions. Return False if the topic does not exist."""
        partitions = reader.partitions()
        if not partitions:
            if not self.waiting_for:
                self.waiting_for = f"the Kafka topic {self.mapping.kafka} at {self._source.bootstrap_servers}"
                _log.warning("mapping %s waits for %s, which does not exist yet", self.mapping.name, self.waiting_for)
            self.state = "waiting"
            return False

        new_partitions = partitions - self._positions.keys()
        for partition in sorted(new_partitions):
            self._positions[partition] = self._recover_position(reader, partition)
        if new_partitions:
            reader.assign(self._positions)
        self.waiting_for = ""
        if self._is_cluster_answering:
            self.state = "connected"
        return True

    def _check_cluster(self, reader: TopicReader, *, has_fetched: bool) -> None:
        """Update `state`. To the reader, a cluster that has gone away looks like a topic without new records."""
        if not has_fetched and time.monotonic() < self._probe_at_s:
            return

        try:
            if not has_fetched:
                reader.offset_range(min(self._positions))
        except RetryError as error:
            # The reader is kept: it reconnects by itself, and a new one would need every partition to be online.
            if self._is_cluster_answering:
                _log.warning("mapping %s: %s", self.mapping.name, error)
            self._is_cluster_answering = False
        else:
            self._is_cluster_answering = True

        self.state = "connected" if self._is_cluster_answering else "disconnected"
        self._probe_at_s = time.monotonic() + _PROBE_INTERVAL_S

    def _report_unreadable(self, reader: TopicReader) -> None:
        causes = [
            f"cannot read the batch at offset {offset} of {self.mapping.kafka}/{partition}: {reason}"
            for partition, (offset, reason) in sorted(reader.unreadable.items())
        ]
        problem = ""
        if causes:
            problem = "; ".join(causes) + "; the later records of that partition wait until you delete the batch"
        if problem and problem != self.unreadable_problem:
            _log.warning("mapping %s %s", self.mapping.name, problem)
        self.unreadable_problem = problem

    def _recover_position(self, reader: TopicReader, partition: int) -> int:
        """Finish the chunk that an earlier process had in flight, if any, and return the offset to continue from."""
        first, end = reader.offset_range(partition)
        committed = reader.committed(partition)
        if committed is None:
            return first  # The mapping has never read this partition.

        plan = ChunkPlan.from_metadata(committed.note)
        position = committed.offset if plan is None else plan.end
        if position > end:
            self._alarm(
                f"{self._describe_partition(partition)} ends at {end} and had {count_of(position, 'record')}: "
                "reading it from the start"
            )
            return first

        self._recover_ties(reader, partition, first, committed.offset)
        if committed.offset < first:
            text = (
                f"{self._describe_partition(partition)} has lost its records from {committed.offset} to "
                f"{first - 1} before all were read; increase retention.ms"
            )
            self._alarm(DataLoss(text, "mapped Kafka topic"))
        elif plan is not None:
            self._process_records(reader, partition, reader.read_range(partition, committed.offset, plan.end), plan)
        return max(position, first)

    def _recover_ties(self, reader: TopicReader, partition: int, first: int, offset: int) -> None:
        """Read the records before `offset` again, because the next ones may have the same keys and timestamps."""
        if not self.mapping.stores_tombstones:
            return
        for start in range(max(first, find_lookback_start(offset)), offset, _LOOKBACK_STEP):
            records = reader.read_range(partition, start, min(start + _LOOKBACK_STEP, offset))
            self._ties[partition].compute_delays_us(records)

    def _describe_partition(self, partition: int) -> str:
        return f"mapping {self.mapping.name}: {self.mapping.kafka}/{partition}"

    def _commit_positions(self, reader: TopicReader) -> None:
        """Commit the positions that have not already been committed along with a plan."""
        now_s = time.monotonic()
        if now_s - self._committed_at_s > _COMMIT_INTERVAL_S:
            self._uncommitted.update(self._positions)
        if self._uncommitted:
            reader.commit({partition: SourceOffset(self._positions[partition]) for partition in self._uncommitted})
            self._uncommitted.clear()
            self._committed_at_s = now_s

    # Chunks

    def _process_records(
        self, reader: TopicReader, partition: int, records: Sequence[TopicRecord], plan: ChunkPlan | None = None
    ) -> None:
        """Append the rows of these records, chunk by chunk. `plan` is an earlier process's plan for them."""
        backoff = Backoff(*_RETRY_S)
        while (results := self._decoder_wait.prepare(self._handler, records)) is None:
            self.state = "connected"  # The outage must not hold up the start or a reload.
            if plan is None and not self._stopping.is_set():  # In a recovery, some partitions have no position yet.
                self.marks.measure_lag(reader, self._positions)
            if self._stopping.wait(backoff.next_s()):
                if self.is_removed:
                    self.marks.end(self.mapping)
                raise _UnfinishedError
            # An edit may be the correction. A new name must wait for `_switch_handler()`, which moves the offsets.
            self._handler = self._latest_handler
            self.mapping = dataclasses.replace(self._handler.mapping, name=self.mapping.name)

        with results.apply():
            self._process_chunks(reader, partition, records, plan)

    def _process_chunks(
        self, reader: TopicReader, partition: int, records: Sequence[TopicRecord], plan: ChunkPlan | None
    ) -> None:
        report_binary_keys(self._handler, records)
        delays_us = self._ties[partition].compute_delays_us(records) if self.mapping.stores_tombstones else []
        while records:
            time_us = self._clock.time_us() if plan is None else plan.time_us
            by_device = plan is not None and plan.version == VERSION_BATCH_PER_DEVICE
            session = "" if by_device else f"mapping.{self.mapping.name}.{partition}"
            decoder = ChunkDecoder(self._handler, self.mapping, self._settings, partition, session)
            record_count, batches, dead_letters = decoder.decode(records, time_us, delays_us)
            log_id = self.log_writer.log_id
            chunk_digest = compute_chunk_digest(log_id, batches)
            resumed = plan is not None and plan.digest == chunk_digest
            if plan and not resumed and (earlier := decoder.decode_as_earlier(records, plan, delays_us, log_id)):
                record_count, batches, dead_letters = earlier
                resumed = True
            end = records[record_count - 1].offset + 1

            if plan is not None and resumed:
                plan.resume(self._numbers, batches)
            else:
                new_plan = ChunkPlan.for_batches(end, time_us, chunk_digest, self._numbers, batches)
                self._commit_plan(reader, partition, records[0].offset, new_plan)

            self.unacknowledged = record_count
            self.marks.note_records(self.mapping)
            self._append([*batches, *dead_letters])
            self.unacknowledged = 0
            self._positions[partition] = end
            self._uncommitted.add(partition)

            if resumed or len(self._numbers) > self._settings.devices_max:
                self._rotate_session()
            records = records[record_count:]
            delays_us = delays_us[record_count:]
            plan = None

    def _commit_plan(self, reader: TopicReader, partition: int, first_offset: int, plan: ChunkPlan) -> None:
        """Commit the plan of a chunk, along with the positions that other partitions have reached."""
        metadata = plan.to_metadata()
        assert len(metadata) <= OFFSET_METADATA_BYTES_MAX, "a number for each stream"

        self._uncommitted.discard(partition)
        other_offsets = {other: SourceOffset(self._positions[other]) for other in self._uncommitted}
        reader.commit({**other_offsets, partition: SourceOffset(first_offset, metadata)})
        self._uncommitted.clear()

    # The log

    def _append(self, entries: Sequence[LogEntry]) -> None:
        """Append the entries and wait until they are durable."""
        for entry in entries:
            self.log_writer.put(entry)
        self._run_writer_until(lambda: not self.log_writer.pending_count)

    def _run_writer_until(self, done: Callable[[], bool]) -> None:
        """Drive the log writer until `done()` is true. Raise _UnfinishedError if the mapping is stopped before that."""
        writer = self.log_writer
        while True:
            writer.tick(self._clock.monotonic_s())
            writer.send()
            writer.process_results()
            if done():
                return
            if self._stopping.is_set() and (not writer.ready or time.monotonic() >= self._stop_at_s):
                raise _UnfinishedError
            select.select([writer.fileno()], [], [], 0.1)

    def _rotate_session(self) -> None:
        self._close_session()
        self._numbers.start_session(self._clock.time_us())

    def _close_session(self) -> None:
        """Append the close records of the current producer session."""
        close_records = self._numbers.close_idle_sessions(everything=True)
        self._append([EncodedRecord(device, "", value, None) for device, value in close_records])
