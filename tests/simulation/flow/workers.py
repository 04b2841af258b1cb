"""Run the product's worker and lake code on a simulated event loop and simulated storage.

The micro-batch thread and the applier thread are fibers, so a worker can be paused or killed between any two
operations. Rows are lists instead of Arrow tables: `process_as_lists` uses the real deduplication and decoding, and
`stage` writes JSON. Other tests cover the Arrow code. Each worker has one event loop, which is never closed.
"""

import asyncio
import inspect
import json
import random
import zlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from lake.commits import Commits
from lake.maintenance.vacuum_plan import plan_vacuum
from lake.stores import paths as layout
from lake.tables import staging as staging_module
from lake.tables.staging import PositionUpdate, PreparedTransaction, _to_stored_update
from lake.transaction_log.log_state import LakeParameters
from lake.transaction_log.records import Blob, Column, Decision, File, JobState, TableChange
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.decoding import DeduplicationResult, decode_accepted, deduplicate
from stream_jobs.worker.rows.micro_batch import MicroBatchResult
from stream_jobs.worker.service import WorkerService
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.simulation.lake_transaction.operations import Channel
from tests.simulation.lake_transaction.storage import SimulatedStorage
from tests.support.fakes.fake_log import FakeLogClient

from .devices import values_of
from .fibers import FiberExecutor, KilledError, running

if TYPE_CHECKING:
    from .world import World

LAKE_ID = "1" * 32
PARAMETERS = LakeParameters(staging_expires_after=400, snapshots_kept_s=60)
COLUMNS = (Column("row", "string"),)
_FETCH_RECORDS_MAX = 8


class SimulatedLoop(asyncio.BaseEventLoop):
    """An event loop whose time is the world's and that waits for nothing."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self._selector = self
        self._clock_resolution = 1e-6  # or a timer is never due when so much time has passed that floats are coarse
        self.set_exception_handler(lambda *_: None)

    def __del__(self) -> None:
        """Killed, not closed."""

    def time(self) -> float:
        """Simulated."""
        return self._world.clock.monotonic_s()

    def select(self, timeout: float | None) -> list[Any]:
        """There are no files."""
        return []

    def _process_events(self, events: list[Any]) -> None:
        """There are none."""

    def _write_to_self(self) -> None:
        """It need not be woken."""

    def turn(self) -> None:
        """Run everything that is ready or due."""
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            while self._ready or (self._scheduled and self._scheduled[0]._when <= self.time()):  # type: ignore[attr-defined]
                self._run_once()  # type: ignore[attr-defined]
        finally:
            asyncio._set_running_loop(before)


def process_as_lists(
    job: Any, dedups: Mapping[int, Any], records: Mapping[int, Sequence[ConsumedRecord]], *_: Any, **_options: Any
) -> MicroBatchResult:
    """Replace `process_micro_batch`, and return the rows of each table as a list."""
    deduplicated = DeduplicationResult()
    for partition, items in records.items():
        deduplicate(dedups[partition], items, deduplicated)
    decoded = decode_accepted(deduplicated.accepted, job)
    result = MicroBatchResult(outcomes=deduplicated.outcomes)
    rows, sums = [], []
    for group in decoded.groups.values():
        for batch in group.batches:
            header = batch.header
            values = values_of(batch.columns)
            rows += [[header.device, header.epoch, header.seq_first, *numbered] for numbered in enumerate(values)]
            sums.append([header.rows, sum(values)])
            result.batches += 1
    letters = [
        [
            each.header.device if each.header else None,
            each.header.epoch if each.header else None,
            each.header.seq_first if each.header else None,
            each.header.seq_last if each.header else None,
            each.record.partition,
            each.record.offset,
        ]
        for each in deduplicated.dead_letters + decoded.dead_letters
    ]
    skipped = [
        [each.header.device, each.header.epoch, each.seq_first, each.seq_last, each.header.reason.name, each.rows]
        for each in decoded.skipped
    ]
    result.rows, result.dead_letters = len(rows), len(letters)
    found = {"readings": rows, "readings_1m": sums, "dead_letters": letters, "skipped": skipped}
    result.appends = {table: content for table, content in found.items() if content}
    return result


def build_unknown_gap(cause: str, _noticed_at_us: int) -> dict[str, Any]:
    """Return the row of `skipped` as a list."""
    return {"skipped": [[None, None, None, None, cause, None]]}


def stage(
    storage: Any,
    staging: str,
    known: Mapping[str, Any],
    appends: Mapping[str, Any],
    links: Sequence[PositionUpdate],
    _: Any,
    states: Mapping[tuple[str, int], JobState],
) -> PreparedTransaction:
    """As `lake.tables.staging.stage`: a file for each table, synced, and the decision that names them."""
    changes = {}
    for index, (table, rows) in enumerate(appends.items()):
        path = layout.data_path(table, staging, index)
        storage.write(path, json.dumps(rows).encode())
        storage.sync_files([path])
        changes[table] = TableChange(
            None if table in known else COLUMNS, (File(path.rpartition("/")[2], len(rows), {}),)
        )
    recorded = []
    for index, link in enumerate(links):
        blob = Blob(inline=link.state, size=len(link.state))
        if staging_module._needs_state_file(link):
            blob = Blob(path=layout.state_path(staging, index), size=blob.size, crc32=f"{zlib.crc32(link.state):08x}")
            storage.write(blob.path, link.state)
            storage.sync_files([blob.path])
        recorded.append(_to_stored_update(link, staging_module._build_state(link, blob, states)))
    return PreparedTransaction(Decision(staging, changes, tuple(recorded)))


class _Source:
    """Who brings the records, as Faust does: at its positions, whatever the service thinks of them."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.positions: dict[int, int] = {}
        self.ends: dict[int, int] = {}

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Go on at these offsets."""
        self.positions.update({number: at for number, at in positions.items() if number in self.positions})

    def end_offset(self, partition: int) -> int | None:
        """As of the last fetch."""
        return self.ends.get(partition)

    def fetch(self, lot: random.Random, *, everything: bool) -> list[ConsumedRecord]:
        """Some records of each partition; out of range is the first that there is."""
        log = self._worker.world.log
        found = []
        for number, position in list(self.positions.items()):
            if not everything and lot.random() < self._worker.world.laziness[number]:
                continue
            part = log.part(LOG_BATCHES, number)
            end = self.ends[number] = log.high_watermark(part)
            first = part.start if position < part.start or position > end else position
            if not everything and lot.random() < 0.1:
                first = min(max(part.start, first + lot.choice((-2, -1, 1))), end)  # as after a rebalance
            upto = end if everything else min(end, first + lot.randrange(1, _FETCH_RECORDS_MAX))
            found += [ConsumedRecord(number, r.offset, r.append_time_ms, r.value) for r in part.records[first:upto]]
            self.positions[number] = max(first, upto)
        return found


def opened(storage: SimulatedStorage, clock: Any) -> Commits:
    """A lake, put together as `lake.commits.open_commits` does it."""
    return Commits(storage, LAKE_ID, PARAMETERS, clock)  # type: ignore[arg-type]


class Worker:
    """One worker process, started again when it is killed."""

    def __init__(self, world: World, index: int) -> None:
        self.world, self.index = world, index
        self.starts = 0
        self.points: list[list[Any]] = []
        self.doomed = False
        self.replies: list[str] = []
        """What becomes of its next conditional puts and commits."""
        self.unreachable_calls = 0
        self.storeless_calls = 0
        self.numbers: list[int] = []
        self.executors: list[FiberExecutor] = []
        self.service: WorkerService | None = None
        self.name = f"w{index}"
        self._delivering: asyncio.Task[None] | None = None
        self._assigning: asyncio.Task[None] | None = None

    # Its seams

    def _ask(self, operation: Any) -> Any:
        self.world.point(f"store {operation[0]}")
        if self.storeless_calls:
            self.storeless_calls -= 1
            raise RetryError("the store is out of reach")
        outcome = "done"
        if self.replies and operation[0] in ("put", "commit"):
            outcome = self.replies.pop()
        return self.world.store.perform(self.name, operation, outcome)

    def _fails(self) -> bool:
        if self.unreachable_calls:
            self.unreachable_calls -= 1
            return True
        return False

    def start(self) -> None:
        """A new process that joins the group."""
        world = self.world
        self.starts += 1
        self.name = f"w{self.index}.{self.starts}"
        self.executors = []
        with world.acting(self):
            channel = Channel([], self._ask, self.name, world.store.directory)
            self.lake = opened(SimulatedStorage(channel), world.clock)  # type: ignore[arg-type]
            self.source = _Source(self)
            self.loop = SimulatedLoop(world)
            settings = WorkerSettings(commit_interval_s=0.05, lake_timeout_s=60)

            def writer(clock: Any, _alarm: Any) -> LakeWriter:
                return LakeWriter(
                    job=default_job,
                    lake=self.lake,
                    link=PositionUpdate,
                    open_log=lambda: FakeLogClient(world.log, self._fails),
                    clock=clock,
                    alarm=lambda text: world.checks.alarmed(self.name, text),
                )

            self.service = WorkerService(settings, writer, self.source, lambda _: None, world.clock)
            self.service._intake._raise_alert = lambda text: world.checks.alarmed(self.name, text)
            self.service._assignment._on_restored = lambda: None
            self.service.write_status = lambda *_: None  # type: ignore[method-assign]
            self._upkeep = FiberExecutor(1, "upkeep")
            for executor in self.executors:
                executor.may_wait = self._may_wait
            self.tasks = [
                self.loop.create_task(self.service._run_micro_batches()),
                self.loop.create_task(self.service._tick_forever()),
            ]
        self._delivering = self._assigning = None

    def _may_wait(self) -> bool:
        """Whether what it does now could be stopped, killed or refused in the middle."""
        armed = self.points or self.replies or self.unreachable_calls or self.storeless_calls
        return bool(armed) or any(executor.waiting for executor in self.executors)

    def assign(self, numbers: list[int]) -> None:
        """The group gives it exactly these partitions."""
        self.numbers = numbers
        if self.service is None:
            return
        self.source.positions = {}
        self.service.on_revoked()
        self._assigning = self.loop.create_task(self._assigned(numbers))
        self.tasks.append(self._assigning)

    async def _assigned(self, numbers: list[int]) -> None:
        assert self.service is not None
        positions = await self.service.on_assigned(numbers)
        if self.numbers is numbers:
            # Faust also fetches the partitions whose restore is finished later, from offsets of its own.
            self.source.positions = dict.fromkeys(numbers, 0) | positions

    async def _deliver(self, records: list[ConsumedRecord]) -> None:
        assert self.service is not None
        for record in records:
            await self.service.offer(record)

    def turn(self, lot: random.Random, *, everything: bool = False) -> None:
        """What is ready on its event loop, records from the log, then its threads."""
        if self.service is None:
            self.start()
            self.assign(self.numbers)
        with self.world.acting(self):
            try:
                self._turn(lot, everything)
            except StopError as error:
                self.world.checks.stopped(self.name, str(error))
                self.doomed = True
        if self.doomed:
            self.kill()

    def _turn(self, lot: random.Random, everything: bool) -> None:
        if self._delivering is None or self._delivering.done():
            records = self.source.fetch(lot, everything=everything)
            if records:
                self._delivering = self.loop.create_task(self._deliver(records))
                self.tasks.append(self._delivering)
        for _ in range(12 if everything else 5):
            self.loop.turn()
            self._look()
            moved = False
            for executor in self.executors:
                if executor.able and (everything or lot.random() < 0.8):
                    try:
                        executor.turn()
                    except KilledError:
                        self.doomed = True
                    moved = True
                    if self.doomed:
                        return
            if not moved:
                break
        self.loop.turn()
        self._look()

    def _look(self) -> None:
        """Tasks that have ended with an error end the process."""
        for task in [task for task in self.tasks if task.done()]:
            self.tasks.remove(task)
            error = task.exception()
            if error is not None:
                raise error

    @property
    def stopped(self) -> bool:
        """Whether something of it waits in the middle of an operation."""
        return any(executor.busy for executor in self.executors)

    def clean(self) -> None:
        """As `lake.maintenance.file_deletion.Vacuum.step` does, but that any worker may: what nothing needs
        is deleted."""
        if self.service is not None and not self._upkeep.busy:
            self._upkeep.submit(self._clean)

    def _clean(self) -> None:
        coordinator, storage = self.lake.coordinator, self.lake.storage
        paths = [
            f"{layout.table_folder(table)}/{name}"
            for table in ("readings", "readings_1m")
            for name in storage.list(layout.table_folder(table))
        ]
        try:
            now_us = self.world.clock.time_us()
            for staging in coordinator.read_state(lambda log_state: plan_vacuum(log_state, paths, now_us)).to_abort:
                coordinator.give_up(staging)
            found = coordinator.read_state(lambda log_state: plan_vacuum(log_state, paths, now_us))
            for path in (*found.orphans, *found.files):
                self.world.checks.deleting(self.name, path)
                storage.delete(path)
        except RetryError:
            return

    def kill(self) -> None:
        """kill -9."""
        service, self.service = self.service, None
        self.doomed = False
        self.points.clear()
        self.replies.clear()
        self.unreachable_calls = self.storeless_calls = 0
        for executor in self.executors:
            executor.kill()
        if service is not None:
            self.world.store.killed(self.name)
            for task in asyncio.all_tasks(self.loop):
                coroutine = task.get_coro()
                if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                    coroutine.close()
        assert running() is None
