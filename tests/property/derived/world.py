"""The product's side of the model test: a real lake with a worker, maintenance and two engines, on a manual clock.

Each process has its own handle of the lake, and gives up the leader lease when its turn ends, as an idle process does.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

from edgewater.errors import FencedError
from edgewater.protocol import wire
from edgewater.protocol.columns import build_column
from edgewater.protocol.names import new_epoch
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import SLOTS
from lake.stores import paths
from lake.tables.staging import PositionUpdate
from lake.transaction_log.lease import LEASE_DURATION_MS
from lake.user_transactions.transaction import Transaction, transact
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.fake_log import FakeLog, FakeLogClient
from tests.support.wait import DEADLINE_S

from .operations import START_US, Send
from .oracle import from_us

_FOREVER_S = 1e9


class Killed(BaseException):
    """Ends an engine at once, as `kill -9` does."""


class Worker:
    """The real writer of the built-in job, with an in-memory message log of one partition."""

    def __init__(self, open_lake: Callable[[], Commits], clock: ManualClock) -> None:
        self._open_lake = open_lake
        self._clock = clock
        self._log = FakeLog(clock)
        self._losses = 0
        self._sent: Counter[str] = Counter()
        self._start()

    def _start(self) -> None:
        self.lake = self._open_lake()
        self._writer = LakeWriter(
            job=default_job,
            lake=self.lake,
            link=PositionUpdate,
            open_log=lambda: FakeLogClient(self._log),
            clock=self._clock,
            alarm=_raise_alarm,
            check=self.lake.check,
            commit_delay_max_s=_FOREVER_S,
        )
        self._partitions = self._writer.restore_partitions([0], lambda: False)
        self._finish_turn()

    def close(self) -> None:
        self._writer.close()

    def restart(self) -> None:
        self.close()
        self._start()

    def send(self, batch: Send) -> int:
        """Append a batch to the log, let the worker write it, and return its offset."""
        rows = batch.rows
        columns = [
            build_column("ts", "timestamp", [START_US + row.at_us for row in rows]),
            build_column("name", "dictionary", [row.name for row in rows]),
            build_column("value", "float64", [row.value for row in rows]),
        ]
        if any(row.unset_clock for row in rows):
            columns.append(build_column("unset_clock", "dictionary", [row.unset_clock for row in rows]))
        self._sent[batch.device] += 1
        message = wire.encode_batch(
            wire.encode_columns(columns),
            device=batch.device,
            epoch=new_epoch(START_US + self._losses * 1_000_000, 0, 0),
            seq=self._sent[batch.device],
            rows=len(rows),
            stream=batch.stream,
        )
        offset = self._log.append(LOG_BATCHES, 0, None, message).offset
        self.write(hold=batch.hold)
        return offset

    def write(self, *, hold: bool) -> None:
        """Write the records that the worker has not read yet. Without `hold`, commit all its rows."""
        try:
            self._write_once(hold)
        except FencedError:  # Another process has committed its rows, or erased a device.
            self._partitions = self._writer.restore_partitions([0], lambda: False)
            self._write_once(hold)
        self._finish_turn()

    def _write_once(self, hold: bool) -> None:
        unread = self._log.records(LOG_BATCHES, 0)[self._partitions[0].offset :]
        records = [ConsumedRecord(0, record.offset, record.append_time_ms, record.value) for record in unread]
        if records or self._writer.has_uncommitted:
            self._writer.write_micro_batch(self._partitions, {0: records} if records else {}, lambda: False, hold=hold)

    def _finish_turn(self) -> None:
        self._writer._publisher.wait()  # Its thread must not run during the next operation.
        self.lake.publish()
        self.lake.close()

    def lose_held_rows(self, folder: Path, *, spares_results: bool) -> int:
        """Lose the uncommitted rows and their records, and return the first lost offset."""
        batches = self.lake.open_uncommitted_writer().read() if spares_results else []
        spared = {batch.name for batch in batches if (default_job.name, 0) not in batch.position_keys}
        for file in (folder / paths.HELD).glob("*"):
            if file.name not in spared:
                file.unlink()

        offset = self.lake.read_position(default_job.name, 0).offset
        self._log.truncate(LOG_BATCHES, 0, offset)
        self._losses += 1  # The devices start new epochs, so they leave no gaps.
        self._sent.clear()
        self.restart()
        return offset


def _raise_alarm(message: str) -> None:
    raise AssertionError(f"the worker raised an alarm: {message}")


class Engine:
    """One engine process, with a runner for each job. It keeps the runner of a job that was deleted."""

    def __init__(self, world: World) -> None:
        self.lake = world.open_lake()
        self._world = world
        self._sql = SqlEngine(self.lake, world.clock, world.get_watermark, world.retention_s, self_check=False)
        self._steps: dict[str, tuple[Job, StepEngine]] = {}

    def step(
        self, mask: int, on_snapshot: Callable[[InternalSnapshot], None], commit: Callable[[Callable[[], int]], int]
    ) -> bool:
        """Take one turn with the slots in `mask`. Each commit goes through `commit`, which gets the real one."""
        world, real_snapshot, real_commit = self._world, self.lake.snapshot, self.lake.commit
        for name, job in world.jobs.items():
            if job.stateful_steps and (name not in self._steps or self._steps[name][0] is not job):
                steps = StepEngine(
                    self.lake,
                    world.clock,
                    LocalRunner(job),
                    world.get_watermark,
                    world.retention_s,
                    commit_delay_max_s=world.commit_delay_max_s,
                )
                self._steps[name] = job, steps

        def take_snapshot(**options: Any) -> InternalSnapshot:
            on_snapshot(snapshot := real_snapshot(**options))
            return snapshot

        has_worked = False
        with patch.multiple(self.lake, snapshot=take_snapshot, commit=lambda item: commit(lambda: real_commit(item))):
            for engine in (self._sql, *(steps for _, steps in self._steps.values())):
                engine.slots = [slot for slot in range(SLOTS) if mask >> slot & 1]
                has_worked |= engine.step()
        self.lake.close()
        return has_worked

    def close(self) -> None:
        for _, steps in self._steps.values():
            steps.close()
        self.lake.close()


class World:
    """The lake in `folder` and all its processes. `lake` is the handle of users, commands and maintenance."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.clock = ManualClock(START_US)
        self.clock_error_s = 0
        self.commit_delay_max_s = 300
        self.retention_s: dict[str, int] = {}
        self.jobs: dict[str, Job] = {}
        self.masks = (0x5555, 0xAAAA)
        self.worker = Worker(self.open_lake, self.clock)
        self._start()

    def _start(self) -> None:
        self.lake = self.open_lake()
        self.engines = [Engine(self), Engine(self)]

    def open_lake(self) -> Commits:
        return open_commits(self.folder, create=True, clock=self.clock)

    def set_clock(self, error_s: int) -> None:
        self.clock.jump(error_s - self.clock_error_s)
        self.clock_error_s = error_s

    def read_true_time(self) -> int:
        return self.clock.time_us() - self.clock_error_s * 1_000_000

    def get_watermark(self, _snapshot: InternalSnapshot) -> datetime:
        """Return the present, because the worker reads each record in the moment in which it is sent."""
        return from_us(self.clock.time_us() // 1000 * 1000)

    def restart(self, *, is_clean: bool = False) -> None:
        for engine in self.engines if is_clean else ():
            engine.close()
        self.worker.restart()
        self._start()

    def replace_engine(self, number: int) -> None:
        """Start a killed engine again, wait until its lease has expired, and publish what it has committed."""
        self.engines[number] = Engine(self)
        self.lake.publish()
        self.clock.advance(LEASE_DURATION_MS / 1000 + 1)
        with self.turn() as lake:
            lake.publish()
            lake.coordinator.try_acquire_lease()  # Otherwise every other handle would wait for the lease as well.

    @contextmanager
    def turn(self) -> Iterator[Commits]:
        with closing(self.lake) as lake:
            yield lake

    def transact(self, work: Callable[[Transaction], Any]) -> None:
        with self.turn() as lake:
            transact(lake, work, DEADLINE_S)

    def maintain(self) -> None:
        with self.turn() as lake:
            maintenance = Maintenance(lake, self.retention_s)
            while maintenance.step():
                pass
