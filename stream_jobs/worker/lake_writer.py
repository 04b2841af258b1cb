"""The worker's access to log and lake: takes partitions up, runs steps, commits and publishes them.

One thread runs steps, another publishes, so that the Parquet of the next transaction is written meanwhile. The first
waits for the second before it hands over the next: publishing is never more than one transaction behind.

**Delivery**: after FencedError or GivenUpError the state in memory is worthless; the caller takes the partitions up
again. A transaction that was committed and not published is published by whoever comes next. **Bounds**: both threads
can be interrupted while they wait for the lake. A lake with TABLES_MAX tables gets no new ones from here: what would
make one is a dead letter.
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
from lake.tables.schema import KNOWN_TABLES
from stream_jobs.jobs.append_buffer import Check, Rows
from stream_jobs.jobs.job import Job
from stream_jobs.kafka_client import record_crc32

from .expired_rows import PastRetention
from .freshness import WINDOW_TRANSACTIONS, Freshness
from .open_transaction import Holding
from .record_buffer import Record
from .resume_position import LogView, Partition, read_facts, read_later, restore
from .shard_handover import Handovers, Waiting
from .step import Phases, StepResult, run_step
from .step_commit import LakeView, commit, links_of, repeated

__all__ = ["Counts", "LakeWriter"]

_log = logging.getLogger("edgewater.worker")

T = TypeVar("T")

REFUSALS_MAX = 5
_STARTS_MAX = 3
TABLES_MAX = 1000
"""Tables of a lake beyond which rows make no new one: somebody names streams after what changes."""
_TOLD_INTERVAL_S = 10.0
_TOLD_CHARACTERS_MAX = 300
_FAILING_S = 10.0
"""A step that failed works again when it had rows so long after."""


@dataclass(slots=True)
class Counts:
    """What this process has written since it started."""

    rows: int = 0
    batches: int = 0
    transactions: int = 0
    dead_letters: int = 0
    skipped_rows: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)
    streams: frozenset[str] = frozenset()
    """The streams seen in the log, about TABLES_MAX at most. Replaced, not changed, because another thread reads it."""

    def add(self, result: StepResult) -> None:
        """Count one step."""
        if not result.streams <= self.streams and len(self.streams) < TABLES_MAX:
            self.streams |= result.streams
        self.rows += result.rows
        self.batches += result.batches
        self.dead_letters += result.dead_letters
        self.skipped_rows += result.skipped_rows
        self.outcomes.update({outcome.value: count for outcome, count in result.outcomes.items()})


class LakeWriter:
    """The worker's work on partitions. `take_up` and `step` are for one thread at a time."""

    def __init__(
        self,
        *,
        job: Job,
        lake: LakeView,
        link: Callable[..., Any],
        open_log: Callable[[], LogView],
        clock: Clock,
        alarm: Callable[[str], None],
        check: Check | None = None,
        tables: Callable[[], Collection[str]] = tuple,
        retention_s: Mapping[str, int] | None = None,
        held_s: float = 0.0,
    ) -> None:
        """`check` and `tables` (the names of those that there are) are the lake's; `retention_s` is by table; `held_s`
        as `Holding` has it."""
        self.job_name = job.name
        self.counts = Counts()
        self.phases = Phases()
        self.freshness = Freshness()
        self.past_retention = PastRetention(retention_s or {}, clock, alarm)
        self.last_transaction = 0
        self.applied_transaction = 0
        self.waiting_for = ""
        self.applying_waits_for = ""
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
        self._clients = 0
        self._taken_up_over = (0, 0)
        """The client, and how many connections it had begun, when the partitions were taken up."""
        self._found_problems: dict[int, str] = {}
        """Partition -> what was wrong with it when it was taken up last."""
        self._first_table: Sequence[int] | None = None
        self._held_s = held_s
        self._holding = Holding(held_s)
        self._refusals = 0
        self.failing: dict[str, dict[str, Any]] = {}
        """The steps that fail now, for the status: how many batches, why, when last."""
        self._failed: Counter[str] = Counter()
        self._told_at_s: dict[str, float] = {}
        self._woken = threading.Event()
        self._applier = ThreadPoolExecutor(1, "apply")
        self._applying: Future[None] | None = None
        self._closing = threading.Lock()
        self._closed = False
        self._handovers = Handovers(lambda number: lake.chain(job.name, number), self._log)
        self._unpublished: deque[tuple[int, Sequence[tuple[Any, Any]]]] = deque(maxlen=WINDOW_TRANSACTIONS)

    def wake(self) -> None:
        """End a pause between tries, so that it is looked again whether anybody still waits."""
        self._woken.set()

    def close(self) -> None:
        """Wait for the applying under way, close the connection to the log, let another worker apply from now on."""
        with self._closing:
            self._closed = True
        self._applier.shutdown(wait=True)
        self._forget_log()
        try:
            self._lake.close()
        except RetryError as error:
            _log.warning("the lake's lease was not given back: %s", error)

    # Partitions

    def take_up(self, numbers: Sequence[int], given_up: Callable[[], bool]) -> dict[int, Partition]:
        """The partitions as the lake has them, each at the offset to read from. GivenUpError once `given_up()`."""
        return repeated(lambda: self._take_up(numbers), given_up, self._woken, self._report)

    def _take_up(self, numbers: Sequence[int]) -> dict[int, Partition]:
        try:
            crash_point("worker.take_up.before")
            self._holding = Holding(self._held_s)
            self._lake.settle([(self._job.name, number) for number in numbers])
            log = self._log()
            self._handovers.forget()
            for _ in range(_STARTS_MAX):
                connections = log.connections
                found = self._restored(log, numbers)
                if log.connections == connections:
                    break
            else:
                raise RetryError("the log was started again while it was asked")
            self._taken_up_over = self._clients, connections
            for number, (_, problem) in found.items():
                # Until the next step is in the lake, each taking up finds the same.
                if problem and problem != self._found_problems.get(number):
                    self._alarm(problem)
                self._found_problems[number] = problem
            crash_point("worker.take_up.after")
            return {number: partition for number, (partition, _) in found.items()}
        except (RetryError, FencedError) as error:
            self._forget_log()
            if isinstance(error, FencedError):
                raise RetryError(f"the log changed while it was asked: {error}") from None
            raise

    def _restored(self, log: LogView, numbers: Sequence[int]) -> dict[int, tuple[Partition, str]]:
        first_table = self._first_table or self._table_1(log)
        found = {}
        for number in numbers:
            head = self._lake.chain(self._job.name, number)
            others = partial(self._others, log, number)
            later = partial(read_later, log, number)
            found[number] = restore(number, head, read_facts(log, number, head), first_table, others, later)
        return found

    def _others(self, log: LogView, number: int) -> list[Any]:
        count = log.partition_count(LOG_BATCHES)
        return [self._lake.chain(self._job.name, other) for other in range(count) if other != number]

    def _table_1(self, log: LogView) -> Sequence[int]:
        tables = log.tables()
        if tables is None:
            raise RetryError("the log has no shard table yet; the first bridge writes it")
        self._first_table = tables[0].partitions
        return self._first_table

    def _log(self) -> LogView:
        if self._log_client is None:
            self._log_client = self._open_log()
            self._clients += 1
        return self._log_client

    def _forget_log(self) -> None:
        if self._log_client is not None:
            self._log_client.close()
            self._log_client = None

    def first_offset(self, number: int, offset: int, end: int) -> int:
        """The offset of the partition's first record from `offset` on, below `end`, as another reader sees the log."""
        return next((record.offset for record in self._log().read(LOG_BATCHES, number, offset, end)), end)

    def log_start(self, number: int) -> int:
        """The offset of the first record that the log still has of a partition."""
        return self._asking(lambda: self._log().offsets(LOG_BATCHES, number)[0])

    # Shards that move

    def split(
        self,
        partitions: Mapping[int, Partition],
        records: Mapping[int, Sequence[Record]],
        given_up: Callable[[], bool],
    ) -> tuple[dict[int, Sequence[Record]], list[Waiting]]:
        """The records that may be written now, and the IN markers that must wait (see `handover.py`). FencedError where
        the log was started again since the partitions were taken up: do so again, and drop what was read."""
        repeated(lambda: self._same_log(next(iter(records), 0)), given_up, self._woken, self._report)
        return repeated(
            lambda: self._asking(lambda: self._handovers.split(partitions, records)),
            given_up,
            self._woken,
            self._report,
        )

    def _same_log(self, number: int) -> None:
        """FencedError: the log was started again since the partitions were taken up. It cannot be truncated without its
        connections breaking; and whoever asks something notices that."""
        log = self._log()
        self._asking(lambda: log.end(LOG_BATCHES, number))
        if (self._clients, log.connections) != self._taken_up_over:
            raise FencedError("the log was connected to again, and may have been truncated meanwhile")

    def check_idle(self, partitions: Mapping[int, Partition]) -> None:
        """What the next step would find out, while nothing comes. FencedError: log or lake went on without us. A shard
        may wait for what we have written, and would wait until the next record. RetryError: not known."""
        self._same_log(next(iter(partitions)))
        heads = self._lake.chains()
        for number, partition in partitions.items():
            head = heads.get((self._job.name, number))
            if head is not None and head.transaction != partition.transaction:
                raise FencedError(f"another worker has written records of partition {number}")

    def passed(self, partition: Partition, waiting: Waiting) -> bool:
        """Whether the wait is over. RetryError: lake or log cannot say now."""
        return self._asking(lambda: self._handovers.passed(waiting, partition.topic_id))

    def _asking(self, question: Callable[[], T]) -> T:
        try:
            return question()
        except (RetryError, FencedError) as error:
            self._forget_log()
            raise RetryError(str(error)) from None

    # Steps

    def step(
        self,
        partitions: Mapping[int, Partition],
        records: Mapping[int, Sequence[Record]],
        given_up: Callable[[], bool],
        *,
        hold: bool = True,
    ) -> StepResult:
        """Write `records`, and what was held, in one transaction, or hold them for the next where `hold` allows that.

        FencedError or GivenUpError: take the partitions up again."""
        crash_point("worker.step.before")
        began_ns = tracing.begin()
        holding = self._holding
        moved = [partitions[number] for number in records]
        dedups = {partition.number: partition.dedup for partition in moved}

        def retry(action: Callable[[], Any]) -> Any:
            return repeated(action, given_up, self._woken, self._report)

        asked = self._check

        def check(table: str, rows: Rows) -> Rows:
            assert asked is not None
            if table not in self._tables_seen:
                self._check_room(table, retry(self._tables))
            found = retry(lambda: asked(table, rows))
            self._tables_seen.add(table)
            return found

        holding.appends.check = None if asked is None else check
        result = run_step(self._job, dedups, records, self.phases, holding.appends)
        for partition in moved:
            last = records[partition.number][-1]
            partition.last_crc = record_crc32(last.append_time_ms, last.value)
        now_s = self._clock.monotonic_s()
        holding.add(moved, now_s)
        if hold and holding.may_wait(records, result, now_s) and self._hold(holding, result):
            self._landed(result, began_ns)
            return result
        self._holding = Holding(self._held_s)
        crash_point("worker.prepare.before")
        try:
            self.last_transaction = commit(
                self._lake,
                result.appends,
                holding.partitions.values(),
                job=self._job.name,
                phases=self.phases,
                retry=retry,
                link=self._link,
            )
        except RejectError as error:
            self._refused(error)
        self._refusals = 0
        self._landed(result, began_ns, transaction=self.last_transaction)
        self.counts.transactions += 1
        self.past_retention.written(result.appends)
        if self._applying is not None:
            self._applying.result()
        self._unpublished.append((self.last_transaction, result.samples))
        self._start_applying()
        return result

    def _landed(self, result: StepResult, began_ns: int, **transaction: int) -> None:
        """Readers see what the step brought, or will in a moment."""
        for header in result.traced:
            place = header.device, header.epoch, header.seq_last
            tracing.record("worker", "land", began_ns, place, job=self._job.name, **transaction)
        self.counts.add(result)
        self._tell_failures(result)

    def _hold(self, holding: Holding, result: StepResult) -> bool:
        """Whether readers see what is held now, without a transaction."""
        if self._applying is not None:
            self._applying.result()
        try:
            with self.phases.timed("hold"):
                links = links_of(holding.partitions.values(), self._job.name, self._link)
                if not self._lake.hold(result.appends, links):
                    return False
        except (RetryError, RejectError):
            return False  # the transaction will say what is wrong
        self.freshness.published(self._clock.time_us(), self._clock.monotonic_s(), result.samples)
        return True

    def is_due(self) -> bool:
        """Whether something was held long enough, and a step without records is to write it."""
        return self._holding.is_due(self._clock.monotonic_s())

    @property
    def holds_any(self) -> bool:
        """Whether something is held for the next transaction."""
        return bool(self._holding.partitions)

    def _check_room(self, table: str, tables: Collection[str]) -> None:
        names = self._tables_seen.union(tables)
        if table not in names and table not in KNOWN_TABLES and len(names) >= TABLES_MAX:
            raise LimitError(
                "tables of the lake",
                len(names) + 1,
                TABLES_MAX,
                f"{table} would be a new one: name streams after what rows are, not after where they come from",
            )

    def _tell_failures(self, result: StepResult) -> None:
        """Log what failed, so that whoever runs a job sees it: a line for each step in _TOLD_INTERVAL_S."""
        now_s, at_s = self._clock.monotonic_s(), self._clock.time_us() / 1e6
        failing = dict(self.failing)
        for step in result.steps - result.failures.keys():
            # Rows of one device may fail among those of others.
            if step in failing and at_s >= failing[step]["at"] + _FAILING_S:
                del failing[step]
        for step, (count, last) in result.failures.items():
            batches = count + (failing[step]["batches"] if step in failing else 0)
            failing[step] = {"step": step, "batches": batches, "last_error": last[:_TOLD_CHARACTERS_MAX], "at": at_s}
        self.failing = failing
        for step, (count, last) in result.failures.items():
            self._failed[step] += count
            if now_s >= self._told_at_s.get(step, -_TOLD_INTERVAL_S) + _TOLD_INTERVAL_S:
                _log.warning(
                    "step %s failed for %d batches, which are in the table dead_letters; the last: %s",
                    step,
                    self._failed.pop(step),
                    last[:_TOLD_CHARACTERS_MAX],
                )
                self._told_at_s[step] = now_s

    def _refused(self, error: RejectError) -> NoReturn:
        """What was checked was refused: another worker changed the table in between, so the check will say it now."""
        self._refusals += 1
        if self._refusals < REFUSALS_MAX:
            raise FencedError(f"a table was changed while the step ran: {error}") from None
        raise StopError(f"the lake refuses what it took when asked: {error}; please report it") from error

    def apply_rest(self) -> None:
        """Apply what is decided, here or elsewhere, in the applying thread; nothing when that is under way."""
        if self._applying is not None:
            if not self._applying.done():
                return
            self._applying.result()  # what it could not expect ends the worker
        self._start_applying()

    def _start_applying(self) -> None:
        # A step or a tick can still be running when `close` is called. The next worker then applies its transaction.
        with self._closing:
            if not self._closed:
                self._applying = self._applier.submit(self._apply)

    def _apply(self) -> None:
        crash_point("worker.apply.before")
        try:
            with self.phases.timed("apply"):
                self.applied_transaction = max(self.applied_transaction, self._lake.publish())
            crash_point("worker.apply.after")
        except (RetryError, FencedError) as error:
            # Decided is decided: the next applying, here or elsewhere, makes it visible.
            self._report_applying(str(error))
            return
        self._report_applying("")
        while self._unpublished and self._unpublished[0][0] <= self.applied_transaction:
            _, samples = self._unpublished.popleft()
            self.freshness.published(self._clock.time_us(), self._clock.monotonic_s(), samples)

    def _report_applying(self, problem: str) -> None:
        if problem and problem != self.applying_waits_for:
            _log.warning("decided, and not applied yet: %s", problem)
        self.applying_waits_for = problem

    def _report(self, problem: str) -> None:
        if problem and problem != self.waiting_for:
            _log.warning("waiting: %s", problem)
        elif self.waiting_for and not problem:
            _log.info("going on")
        self.waiting_for = problem
