"""Perform the worker's blocking I/O: restore partitions, process micro-batches, and commit and publish them.

One thread processes micro-batches and another publishes, so the next transaction's Parquet files are written while the
previous transaction is published. The first thread waits for the second before it hands over a transaction, so
publishing is at most one transaction behind.

Guarantees: after FencedError or AbandonedError the in-memory state is invalid, and the caller must restore the
partitions again. A transaction that was committed but not published is published by the next writer.

Limits: both threads can be interrupted while they wait for the lake. Once the lake has TABLES_MAX tables, rows that
would create another become dead letters.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NoReturn, TypeVar

from edgewater.errors import FencedError, LimitError, RejectError, RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system import tracing
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater.text.plurals import count_of
from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
from lake.tables.schema import BUILTIN_TABLES
from stream_jobs.jobs.append_buffer import Rows, SchemaCheck
from stream_jobs.jobs.failing_steps import FailingSteps
from stream_jobs.jobs.job import Job
from stream_jobs.kafka_client import record_crc32

from .expired_rows import ExpiredRowMonitor
from .freshness import WINDOW_TRANSACTIONS, FreshnessTracker
from .open_transaction import OpenTransaction
from .record_buffer import ConsumedRecord
from .resume_position import (
    AssignedPartition,
    CommittedPosition,
    LogView,
    fetch_partition_info,
    read_bridge_checkpoint,
    rebuild_lost_state,
    restore_assigned_partition,
)
from .shard_handover import HandoverTracker, PendingHandover
from .step import MicroBatchResult, PhaseTimer, process_micro_batch
from .step_commit import LakeView, build_position_updates, commit_micro_batch, retry_until_aborted
from .upgrade_offsets import build_upgrade_updates, find_jobs_ahead, list_old_positions

__all__ = ["LakeWriter", "WorkerCounters"]

_log = logging.getLogger("edgewater.worker")

T = TypeVar("T")

REJECTIONS_MAX = 5
_RESTORE_ATTEMPTS_MAX = 3
TABLES_MAX = 1000
"""Incoming rows create no tables beyond this number. It guards against streams that are named after changing values."""
_FAILURE_LOG_INTERVAL_S = 10.0
_ERROR_CHARACTERS_MAX = 300


@dataclass(slots=True)
class WorkerCounters:
    """Totals of what this process has written since it started."""

    rows: int = 0
    batches: int = 0
    transactions: int = 0
    dead_letters: int = 0
    skipped_rows: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)
    streams: frozenset[str] = frozenset()
    """The streams seen in the log, about TABLES_MAX at most. Replaced, not changed, because another thread reads it."""

    def add(self, result: MicroBatchResult) -> None:
        """Add the counts of one micro-batch."""
        if not result.streams <= self.streams and len(self.streams) < TABLES_MAX:
            self.streams |= result.streams
        self.rows += result.rows
        self.batches += result.batches
        self.dead_letters += result.dead_letters
        self.skipped_rows += result.skipped_rows
        self.outcomes.update({outcome.value: count for outcome, count in result.outcomes.items()})


class LakeWriter:
    """Writes one job's records to the lake.

    Only one thread at a time may call `restore_partitions()` and `write_micro_batch()`.
    """

    def __init__(
        self,
        *,
        job: Job,
        lake: LakeView,
        link: Callable[..., Any],
        open_log: Callable[[], LogView],
        clock: Clock,
        alarm: Callable[[str], None],
        check: SchemaCheck | None = None,
        tables: Callable[[], Collection[str]] = tuple,
        retention_s: Mapping[str, int] | None = None,
        commit_delay_max_s: float = 0.0,
    ) -> None:
        """Create a writer.

        `link` builds the lake's update of a consumer position. `check` conforms rows to a table of the lake, and
        `tables` lists the existing tables. `retention_s` is the retention period by table. Rows may stay
        uncommitted for `commit_delay_max_s` (see `OpenTransaction`).
        """
        self.job_name = job.name
        self.counts = WorkerCounters()
        self.phases = PhaseTimer()
        self.freshness = FreshnessTracker()
        self.expired_rows = ExpiredRowMonitor(retention_s or {}, clock, alarm)
        self.last_transaction = 0
        self.applied_transaction = 0
        self.waiting_for = ""
        self.publish_problem = ""
        self._job = job
        self._lake = lake
        self._link = link
        self._open_log = open_log
        self._clock = clock
        self._alarm = alarm
        self._check = check
        self._tables = tables
        self._tables_seen: set[str] = set()
        self._log_client: LogView | None = None
        self._client_generation = 0
        self._restored_connection = (0, 0)
        """The client generation and that client's connection count at the time the partitions were restored."""
        self._restore_problems: dict[int, str] = {}
        """The problem that was found when each partition was last restored."""
        self._jobs_ahead: dict[int, dict[str, int]] = {}
        self._first_table: Sequence[int] | None = None
        self._commit_delay_max_s = commit_delay_max_s
        self._open_transaction = OpenTransaction(commit_delay_max_s)
        self._rejections = 0
        self.failing = FailingSteps(clock)
        self._unlogged_failures: Counter[str] = Counter()
        self._failure_logged_at_s: dict[str, float] = {}
        self._woken = threading.Event()
        self._publisher = ThreadPoolExecutor(1, "apply")
        self._publish_future: Future[None] | None = None
        self._closing = threading.Lock()
        self._closed = False
        self._handovers = HandoverTracker(lambda number: lake.read_position(job.name, number), self._get_log_client)
        self._unpublished: deque[tuple[int, Sequence[tuple[Any, Any]]]] = deque(maxlen=WINDOW_TRANSACTIONS)

    def wake(self) -> None:
        """Interrupt the current backoff, so that the retry loop checks whether it should abort."""
        self._woken.set()

    def close(self) -> None:
        """Wait for publishing to finish, disconnect from the message log, and release the lake's leader lease."""
        with self._closing:
            self._closed = True
        self._publisher.shutdown(wait=True)
        self._close_log_client()
        try:
            self._lake.close()
        except RetryError as error:
            _log.warning("could not release the lake's lease: %s", error)

    # Partitions

    def restore_partitions(
        self, numbers: Sequence[int], should_abort: Callable[[], bool]
    ) -> dict[int, AssignedPartition]:
        """Return the partitions as the lake has them, each at the offset to read from.

        Retry until this succeeds, or raise AbandonedError once `should_abort()` returns True.
        """
        return retry_until_aborted(lambda: self._restore_once(numbers), should_abort, self._woken, self._report_problem)

    def _restore_once(self, numbers: Sequence[int]) -> dict[int, AssignedPartition]:
        try:
            crash_point("worker.take_up.before")
            self._open_transaction = OpenTransaction(self._commit_delay_max_s)
            self._lake.flush_uncommitted([(self._job.name, number) for number in numbers])
            log = self._get_log_client()
            self._handovers.clear_cache()
            for _ in range(_RESTORE_ATTEMPTS_MAX):
                connections = log.connections
                restored = self._read_partitions(log, numbers)
                if log.connections == connections:
                    break
            else:
                raise RetryError("the log restarted while the partitions were being restored")
            self._restored_connection = self._client_generation, connections
            for number, (_, problem) in restored.items():
                # Every restore finds the same problem until the next commit, so alert only once.
                if problem and problem != self._restore_problems.get(number):
                    self._alarm(problem)
                self._restore_problems[number] = problem
            partitions = {number: partition for number, (partition, _) in restored.items()}
            if self._job.is_default:
                self._find_jobs_ahead(partitions)
            else:
                self._store_upgrade_offsets(partitions)
            crash_point("worker.take_up.after")
            return partitions
        except (RetryError, FencedError) as error:
            self._close_log_client()
            if isinstance(error, FencedError):
                raise RetryError(f"the log changed while the partitions were being restored: {error}") from None
            raise

    def _find_jobs_ahead(self, partitions: Mapping[int, AssignedPartition]) -> None:
        if old_positions := list_old_positions(self._lake.list_positions(), partitions):
            self._lake.flush_uncommitted(old_positions)
        positions = self._lake.list_positions()
        for number, partition in partitions.items():
            self._jobs_ahead.pop(number, None)
            if offsets := find_jobs_ahead(positions, partition):
                self._jobs_ahead[number] = offsets

    def _store_upgrade_offsets(self, partitions: Mapping[int, AssignedPartition]) -> None:
        updates = build_upgrade_updates(self._lake.list_positions(), self._job.name, partitions.values(), self._link)
        if updates:
            self._lake.commit(self._lake.prepare({}, updates))

    def _read_partitions(self, log: LogView, numbers: Sequence[int]) -> dict[int, tuple[AssignedPartition, str]]:
        first_table = self._first_table or self._load_first_shard_table(log)
        restored = {}
        for number in numbers:
            head = self._lake.read_position(self._job.name, number)
            if head is not None and head.offset and not head.state:
                self._store_rebuilt_state(log, number, head, first_table)
                head = self._lake.read_position(self._job.name, number)
            others = partial(self._get_other_positions, log, number)
            later = partial(read_bridge_checkpoint, log, number)
            restored[number] = restore_assigned_partition(
                number, head, fetch_partition_info(log, number, head), first_table, others, later
            )
        return restored

    def _store_rebuilt_state(
        self, log: LogView, number: int, head: CommittedPosition, first_table: Sequence[int]
    ) -> None:
        """Commit the state at once, because a shard that moves away from this partition waits for it."""
        link = self._link(
            job=self._job.name,
            partition=number,
            origin_transaction=head.transaction,
            offset=head.offset,
            topic_id=head.topic_id,
            last_record_crc=head.last_record_crc,
            state=rebuild_lost_state(log, number, head, first_table),
        )
        self._lake.commit(self._lake.prepare({}, [link]))
        self._lake.publish()

    def _get_other_positions(self, log: LogView, number: int) -> list[Any]:
        count = log.partition_count(LOG_BATCHES)
        return [self._lake.read_position(self._job.name, other) for other in range(count) if other != number]

    def _load_first_shard_table(self, log: LogView) -> Sequence[int]:
        tables = log.tables()
        if tables is None:
            raise RetryError("the log has no shard table yet; the first bridge writes it")
        self._first_table = tables[0].partitions
        return self._first_table

    def _get_log_client(self) -> LogView:
        if self._log_client is None:
            self._log_client = self._open_log()
            self._client_generation += 1
        return self._log_client

    def _close_log_client(self) -> None:
        if self._log_client is not None:
            self._log_client.close()
            self._log_client = None

    def find_first_offset(self, number: int, offset: int, end: int) -> int:
        """Return the first existing offset in `range(offset, end)`, or `end`. This reads independently of Faust."""
        return next((record.offset for record in self._get_log_client().read(LOG_BATCHES, number, offset, end)), end)

    def fetch_start_offset(self, number: int) -> int:
        """Return the offset of the oldest record that the log still has in a partition."""
        return self._query_log(lambda: self._get_log_client().offsets(LOG_BATCHES, number)[0])

    # Shard handovers

    def split_at_handovers(
        self,
        partitions: Mapping[int, AssignedPartition],
        records: Mapping[int, Sequence[ConsumedRecord]],
        should_abort: Callable[[], bool],
    ) -> tuple[dict[int, Sequence[ConsumedRecord]], list[PendingHandover]]:
        """Return the records that can be written now, and the IN markers that must wait (see `shard_handover.py`).

        Raise FencedError if the log may have restarted since the partitions were restored. The caller must then discard
        its records and restore the partitions again.
        """
        retry_until_aborted(
            lambda: self._check_log_not_restarted(next(iter(records), 0)),
            should_abort,
            self._woken,
            self._report_problem,
        )
        return retry_until_aborted(
            lambda: self._query_log(lambda: self._handovers.split(partitions, records)),
            should_abort,
            self._woken,
            self._report_problem,
        )

    def _check_log_not_restarted(self, number: int) -> None:
        """Raise FencedError if the client has reconnected since the partitions were restored.

        The log cannot be truncated without breaking its connections, and any request reveals a broken connection.
        """
        log = self._get_log_client()
        self._query_log(lambda: log.end(LOG_BATCHES, number))
        if (self._client_generation, log.connections) != self._restored_connection:
            raise FencedError("reconnected to the log, which may have been truncated meanwhile")

    def check_idle(self, partitions: Mapping[int, AssignedPartition]) -> None:
        """Run the checks of the next micro-batch while no records arrive.

        Without this, a moving shard that waits for this worker's writes would wait until the next record.

        Raises:
            FencedError: The log may have restarted, or another worker has written one of the partitions.
            RetryError: The log or the lake is unavailable.
        """
        self._check_log_not_restarted(next(iter(partitions)))
        positions = self._lake.list_positions()
        for number, partition in partitions.items():
            position = positions.get((self._job.name, number))
            if position is not None and position.transaction != partition.transaction:
                raise FencedError(f"another worker has written records of partition {number}")

    def is_handover_complete(self, partition: AssignedPartition, handover: PendingHandover) -> bool:
        """Return True if the partition can continue. Raise RetryError if the lake or the log is unavailable."""
        return self._query_log(lambda: self._handovers.is_complete(handover, partition.topic_id))

    def _query_log(self, request: Callable[[], T]) -> T:
        """Call `request`. If it fails, close the log client so that the next call reconnects, and raise RetryError."""
        try:
            return request()
        except (RetryError, FencedError) as error:
            self._close_log_client()
            raise RetryError(str(error)) from None

    # Micro-batches

    def write_micro_batch(
        self,
        partitions: Mapping[int, AssignedPartition],
        records: Mapping[int, Sequence[ConsumedRecord]],
        should_abort: Callable[[], bool],
        *,
        hold: bool = True,
    ) -> MicroBatchResult:
        """Process `records` and commit them in one transaction, together with any uncommitted rows.

        If `hold` is True, a small micro-batch may instead stay uncommitted until a later call. After FencedError or
        AbandonedError, restore the partitions again.
        """
        crash_point("worker.step.before")
        started_ns = tracing.begin()
        transaction = self._open_transaction
        advanced = [partitions[number] for number in records]
        dedups = {partition.number: partition.dedup for partition in advanced}

        def retry(action: Callable[[], Any]) -> Any:
            return retry_until_aborted(action, should_abort, self._woken, self._report_problem)

        check_schema = self._check

        def check(table: str, rows: Rows) -> Rows:
            assert check_schema is not None
            if table not in self._tables_seen:
                self._check_table_limit(table, retry(self._tables))
            conformed = retry(lambda: check_schema(table, rows))
            self._tables_seen.add(table)
            return conformed

        transaction.appends.check = None if check_schema is None else check
        # An erasure that commits after this read also advances the partitions' positions, which fences this batch.
        erasures = retry(lambda: self._lake.read_position(*TOMBSTONES_POSITION))
        tombstones = decode_tombstones(erasures.state if erasures else b"")
        if self._job.is_default:
            transaction.merge_minutes()
        transaction.appends.join_chunks()
        result = process_micro_batch(
            self._job, dedups, records, self.phases, transaction.appends, tombstones, jobs_ahead=self._jobs_ahead
        )
        for partition in advanced:
            last = records[partition.number][-1]
            partition.last_crc = record_crc32(last.append_time_ms, last.value)
        now_s = self._clock.monotonic_s()
        transaction.add(advanced, now_s)
        if (
            hold
            and transaction.can_defer_commit(records, result, now_s)
            and self._expose_uncommitted(transaction, result)
        ):
            self._record_written(result, started_ns)
            return result
        self._open_transaction = OpenTransaction(self._commit_delay_max_s)
        crash_point("worker.prepare.before")
        try:
            self.last_transaction = commit_micro_batch(
                self._lake,
                result.appends,
                transaction.partitions.values(),
                job=self._job.name,
                phases=self.phases,
                retry=retry,
                link=self._link,
            )
        except RejectError as error:
            self._raise_for_rejected_commit(error)
        self._rejections = 0
        self._record_written(result, started_ns, transaction=self.last_transaction)
        self.counts.transactions += 1
        self.expired_rows.check_appends(result.appends)
        if self._publish_future is not None:
            self._publish_future.result()
        self._unpublished.append((self.last_transaction, result.samples))
        self._start_publishing()
        return result

    def _record_written(self, result: MicroBatchResult, started_ns: int, **transaction: int) -> None:
        """Update traces, counters and failures for a micro-batch that is visible to readers or soon will be."""
        for header in result.traced:
            batch_id = header.device, header.epoch, header.seq_last
            tracing.record("worker", "land", started_ns, batch_id, job=self._job.name, **transaction)
        self.counts.add(result)
        self._report_step_failures(result)

    def _expose_uncommitted(self, transaction: OpenTransaction, result: MicroBatchResult) -> bool:
        """Try to make the open transaction's rows visible to readers without a commit. Return True on success."""
        if self._publish_future is not None:
            self._publish_future.result()
        try:
            with self.phases.measure("hold"):
                links = build_position_updates(transaction.partitions.values(), self._job.name, self._link)
                if not self._lake.expose_uncommitted(result.appends, links):
                    return False
        except (RetryError, RejectError):
            return False  # The commit that follows will report the error.
        self.freshness.record_publication(self._clock.time_us(), self._clock.monotonic_s(), result.samples)
        return True

    def is_commit_due(self) -> bool:
        """Return True if the uncommitted rows are old enough to be committed even without new records."""
        return self._open_transaction.is_due(self._clock.monotonic_s())

    @property
    def has_uncommitted(self) -> bool:
        """Whether any processed records are waiting for the next transaction."""
        return bool(self._open_transaction.partitions)

    def _check_table_limit(self, table: str, tables: Collection[str]) -> None:
        names = self._tables_seen.union(tables)
        if table not in names and table not in BUILTIN_TABLES and len(names) >= TABLES_MAX:
            raise LimitError(
                "tables of the lake",
                len(names) + 1,
                TABLES_MAX,
                f"{table} would be a new one: name streams after what rows are, not after where they come from",
            )

    def _report_step_failures(self, result: MicroBatchResult) -> None:
        """Update `failing`, and log at most one line per step in each _FAILURE_LOG_INTERVAL_S."""
        now_s = self._clock.monotonic_s()
        for step in result.steps - result.failures.keys():
            self.failing.record_success(step)
        for step, (count, last_error) in result.failures.items():
            self.failing.record_failure(step, count, last_error[:_ERROR_CHARACTERS_MAX])
            self._unlogged_failures[step] += count
            if now_s >= self._failure_logged_at_s.get(step, -_FAILURE_LOG_INTERVAL_S) + _FAILURE_LOG_INTERVAL_S:
                _log.warning(
                    "step %s failed for %s (see the table dead_letters); last error: %s",
                    step,
                    count_of(self._unlogged_failures.pop(step), "batch", "batches"),
                    last_error[:_ERROR_CHARACTERS_MAX],
                )
                self._failure_logged_at_s[step] = now_s

    def _raise_for_rejected_commit(self, error: RejectError) -> NoReturn:
        """Handle a commit that was rejected although its rows passed the schema check.

        Another worker has probably changed the table in between. FencedError makes the caller repeat the micro-batch,
        and the check then rejects the rows. After REJECTIONS_MAX rejections in a row, raise StopError instead.
        """
        self._rejections += 1
        if self._rejections < REJECTIONS_MAX:
            raise FencedError(f"a table was changed while the step ran: {error}") from None
        raise StopError(f"the lake rejects rows that passed its schema check: {error}; please report it") from error

    def publish_pending(self) -> None:
        """Publish the committed transactions of any writer in the background, unless that is already in progress."""
        if self._publish_future is not None:
            if not self._publish_future.done():
                return
            self._publish_future.result()  # An unexpected error is raised here and stops the worker.
        self._start_publishing()

    def _start_publishing(self) -> None:
        # A micro-batch or a tick can still be running when `close` is called. The next worker then publishes its
        # transaction.
        with self._closing:
            if not self._closed:
                self._publish_future = self._publisher.submit(self._publish)

    def _publish(self) -> None:
        crash_point("worker.apply.before")
        try:
            with self.phases.measure("apply"):
                self.applied_transaction = max(self.applied_transaction, self._lake.publish())
            crash_point("worker.apply.after")
        except (RetryError, FencedError) as error:
            # The commit is durable. The next publication, by this process or another, makes it visible.
            self._report_publish_problem(str(error))
            return
        self._report_publish_problem("")
        while self._unpublished and self._unpublished[0][0] <= self.applied_transaction:
            _, samples = self._unpublished.popleft()
            self.freshness.record_publication(self._clock.time_us(), self._clock.monotonic_s(), samples)

    def _report_publish_problem(self, problem: str) -> None:
        if problem and problem != self.publish_problem:
            _log.warning("committed, but not yet published: %s", problem)
        self.publish_problem = problem

    def _report_problem(self, problem: str) -> None:
        if problem and problem != self.waiting_for:
            _log.warning("waiting: %s", problem)
        elif self.waiting_for and not problem:
            _log.info("resuming")
        self.waiting_for = problem
