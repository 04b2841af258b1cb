"""A job with a stateful step, readings for it, its expected results, and an engine that runs it in this process."""

import contextlib
import math
import random
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater import Job
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import Clock, ManualClock, SystemClock
from lake.commits import Commits, open_commits
from lake.derived.status import TableStatus
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.status import read_step_status
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN
from tests.support.wait import DEADLINE_S

FIRST = datetime(2026, 1, 1, tzinfo=UTC)
TOTALS = "SELECT total FROM totals ORDER BY device, row_ts, total"


def build_changes_job() -> Job:
    """Return a job that reports each change of a value, twice for every third row, and fails for the value 13."""
    job = Job("changes")

    @job.step(stream="readings", table="changes", key=("device", "name"), state={"last": None, "rows": 0})
    def changes(row: Any, state: Any) -> Any:
        state["rows"] += 1
        if row["value"] == 13:
            raise ValueError("13")
        if row["value"] is None:
            return None
        last, state["last"] = state["last"], row["value"]
        results = [] if last is None else [{"by": row["value"] - last, "number": state["rows"]}]
        return results * (2 if state["rows"] % 3 == 0 else 1)

    return job


def rows_of(generator: random.Random, count: int) -> list[dict[str, Any]]:
    """Return readings of three devices with late and tied times. Some have no name, no value, or NaN."""
    seqs = dict.fromkeys("abc", 0)
    rows = []
    for number in range(count):
        device = generator.choice("abc")
        seqs[device] += 1
        late_s = generator.choice((0, 0, 0, 0, 0, 30, 200))
        rows += [
            {
                "ts": FIRST + timedelta(seconds=10 * number - late_s),
                "device": device,
                "epoch": 1,
                "seq": seqs[device],
                "row": row,
                "name": generator.choice(("t", "t", "u", "u", None)),
                "value": generator.choice((9.0, 10.0, 11.0, 12.0, 13.0, 14.0, 15.0, 16.0, math.nan, None)),
            }
            for row in range(generator.randrange(1, 4))
        ]
    return rows


def compute_expected_results(job: Job, rows: list[dict[str, Any]]) -> list[str]:
    """Return the results of a loop over all rows in the order of time."""
    (step,) = job.stateful_steps
    states, results = {}, []
    for row in sorted(rows, key=lambda row: tuple(row[name] for name in ("ts", "device", "epoch", "seq", "row"))):
        state = dict(states.get((row["device"], row["name"]), step.state))
        with contextlib.suppress(ValueError):
            returned = step.function(row, state) or []
            states[row["device"], row["name"]] = state
            results += [
                {**row, **output, ROW_TS_COLUMN: row["ts"]}
                for output in ([returned] if isinstance(returned, dict) else returned)
            ]
    return sorted(map(result, results))


def result(row: dict[str, Any]) -> str:
    """Return a result as text, in which NaN equals itself."""
    return " ".join(str(row.get(name)) for name in ("ts", "device", "name", "by", "number", ROW_TS_COLUMN))


def table_of(rows: list[dict[str, Any]]) -> pa.Table:
    """Return readings as the default job writes them."""
    return pa.Table.from_pylist([dict.fromkeys(READINGS.names) | row for row in rows], READINGS)


def parts(generator: random.Random, rows: list[dict[str, Any]]) -> Iterator[pa.Table]:
    """Split `rows` into transactions of zero or more whole batches."""
    at = 0
    while at < len(rows):
        after = min(len(rows), at + generator.randrange(12))
        while after < len(rows) and rows[after]["row"]:
            after += 1
        yield table_of(rows[at:after])
        at = after


def start_steps(lake: Commits, job: Job, clock: Clock | None = None, **options: Any) -> StepEngine:
    """Register `job`, and return an engine for its stateful steps."""
    register_job(lake, job, options.get("retention_s", {}))
    return StepEngine(lake, clock or SystemClock(), LocalRunner(job), **options)


def catch_up(engine: StepEngine) -> None:
    """Run `engine` until it has nothing left to do."""
    assert any(not engine.step() for _ in range(500)), "the engine does not come to rest"


def expire(lake: Commits, age: timedelta) -> None:
    """Let retention delete the readings that are older than `age`, as far as jobs allow it."""
    maintenance = Maintenance(lake, {"readings": int(age.total_seconds())})
    while maintenance.step() is not None:
        pass


class StepHarness:
    """A lake with a manual clock, in which tests send, hold and delete readings. Times are minutes after FIRST."""

    def __init__(self, folder: Path, now: float = 0) -> None:
        self.clock = ManualClock(datetime_to_us(FIRST + timedelta(minutes=now)))
        self.lake = open_commits(folder, create=True, clock=self.clock)
        self.held: list[dict[str, Any]] = []
        self._folder = folder
        self._seq = 0

    def start(self, job: Job, **options: Any) -> StepEngine:
        return start_steps(self.lake, job, self.clock, **options)

    def make_rows(self, *minutes: float, device: str = "a", **values: Any) -> list[dict[str, Any]]:
        self._seq += 1
        common = {"device": device, "epoch": 1, "seq": self._seq, "name": "t", "value": 1.0, **values}
        # Old rows that had just been received would delay the first freeze.
        times = [FIRST + timedelta(minutes=at) for at in minutes]
        return [{"ts": ts, "received_at": ts, "row": row, **common} for row, ts in enumerate(times)]

    def send(self, *minutes: float, **values: Any) -> None:
        self.commit(self.make_rows(*minutes, **values))

    def commit(self, rows: Sequence[dict[str, Any]] = ()) -> None:
        """Commit the held rows and `rows`, as a worker would."""
        self.lake.write({"readings": table_of([*self.held, *rows])}, [self._link()])
        self.held = []

    def hold(self, rows: Sequence[dict[str, Any]]) -> None:
        """Make `rows` visible without committing them."""
        self.held += rows
        assert self.lake.expose_uncommitted({"readings": table_of(self.held)}, [self._link()])

    def lose_held_rows(self) -> None:
        self.held = []
        for file in (self._folder / paths.HELD).glob("*"):
            file.unlink()

    def delete(self, where: str) -> None:
        self.commit()
        transact(self.lake, lambda change: change.delete("readings", where), DEADLINE_S)

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        return [tuple(row.values()) for row in self.lake.snapshot().query(sql).dicts()]

    def column(self, sql: str) -> list[Any]:
        return [row[0] for row in self.query(sql)]

    def _link(self) -> PositionUpdate:
        origin = self.lake.read_position("readings", 0).transaction
        return PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=origin,
            offset=self._seq,
            topic_id="",
            last_record_crc=None,
            state=b"",
        )


class Totals:
    """A job with a running total, which fails for the value 13 and notes the rows that it is given."""

    def __init__(self, name: str = "total", extra: Any = None, **options: Any) -> None:
        self.calls: list[Any] = []

        def total(row: Any, state: Any) -> Any:
            self.calls.append(row)
            state["total"] += row.get("value", 1.0)
            if row.get("value") == 13:
                raise ValueError("13")
            return {"total": state["total"], **(extra or {})}

        total.__name__ = name
        self.job = Job("meter")
        defaults = {"stream": "readings", "table": "totals", "key": "device", "state": {"total": 0.0}}
        self.job.step(**defaults | options)(total)


def read_status(harness: StepHarness) -> TableStatus:
    """Return the status of the table of `Totals`."""
    snapshot = harness.lake.snapshot()
    return read_step_status(snapshot, next(entry for entry in snapshot.catalog if entry.name == "totals"))
