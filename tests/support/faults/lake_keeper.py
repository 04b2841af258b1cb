"""Build a lake that needs maintenance.

Maintain it with `python -m tests.support.faults.lake_keeper DIR HOURS [zombie]`.

The lake has readings and aggregates in small files, merged files that are not yet deleted, old job states and an orphan
file. Its `events` table has one expired file, one mostly expired file and one current file.

The process runs maintenance with its clock HOURS ahead until no work is left, and resumes if it is killed and
restarted. With `zombie`, it assumes that it holds the lease regardless of the transaction log.
"""

import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa

import lake
from edgewater.errors import FencedError, RetryError
from edgewater.system.clock import SystemClock
from lake.maintenance import file_deletion
from lake.maintenance.scheduler import Maintenance
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from lake.transaction_log.coordinator import Coordinator
from tests.support.data.lake_rows import readings

ROWS = 20
RETENTION_S = {"events": 6 * 3600}
EVENTS_KEPT = 12
"""The number of rows of `events` that retention keeps when the clock is two to four hours ahead."""


class ClockAhead:
    """A `Clock` that is some hours ahead of the machine's."""

    def __init__(self, hours: float) -> None:
        self._clock = SystemClock()
        self._ahead_s = hours * 3600

    def time_us(self) -> int:
        return self._clock.time_us() + round(self._ahead_s * 1_000_000)

    def monotonic_s(self) -> float:
        return self._clock.monotonic_s()

    def is_synchronized(self) -> bool:
        return False


def append(data_lake: lake.Lake, count: int) -> None:
    """Commit `count` transactions for job `readings`, each with ROWS readings and their aggregates."""
    head = data_lake._commits.read_position("readings", 0)
    origin, offset = head.transaction, head.offset
    for _ in range(count):
        offset += 1
        rows = readings(ROWS, seq=offset)
        link = PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=origin,
            offset=offset,
            topic_id="topic",
            last_record_crc=offset,
            state=bytes([offset % 256]) * 20_000,
        )
        origin = data_lake._commits.commit(
            data_lake._commits.prepare({"readings": rows, "readings_1m": partials_from(rows)}, [link])
        )
        data_lake._commits.publish()


def _events(ages_h: list[float]) -> pa.Table:
    now = datetime.now(UTC)
    return pa.table({"ts": pa.array([now - timedelta(hours=age) for age in ages_h], pa.timestamp("us", tz="UTC"))})


def create_unmaintained_lake(directory: Path) -> None:
    """Create a lake that needs maintenance. With the clock two hours ahead, events over four hours old expire."""
    with lake.open(directory, create=True) as data_lake:
        data_lake.commit({"events": _events([5.0] * 10)})
        data_lake.commit({"events": _events([5.0] * 8 + [1.0] * 2)})
        data_lake.commit({"events": _events([1.0] * 10)})
        data_lake._commits.prepare({"readings": readings(ROWS, seq=1_000_000)})
        append(data_lake, 8)
        run_maintenance(Maintenance(data_lake._commits))
        append(data_lake, 8)


def create_maintenance(data_lake: lake.Lake) -> Maintenance:
    """Return maintenance with this module's retention. It checks for deletable files at every step."""
    file_deletion.INTERVAL_S = 0.0
    return Maintenance(data_lake._commits, RETENTION_S)


def run_maintenance(maintenance: Maintenance) -> list[str]:
    """Run maintenance until nothing is left to do, and return the steps that it took."""
    done = []
    while (step := maintenance.step()) is not None:
        done.append(step)
    return done


def run(directory: str, hours: float, zombie: bool) -> None:
    """Run maintenance until nothing is left to do. This is the entry point of a separate process."""
    if zombie:
        Coordinator.may_lead = Coordinator.try_acquire_lease = lambda self: True  # type: ignore[method-assign]
    data_lake = lake.open(directory, clock=ClockAhead(hours))
    maintenance = create_maintenance(data_lake)
    while True:
        try:
            run_maintenance(maintenance)
        except RetryError, FencedError:
            continue
        return


if __name__ == "__main__":
    run(sys.argv[1], float(sys.argv[2]), sys.argv[3:] == ["zombie"])
