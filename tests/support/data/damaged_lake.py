"""A small lake with every kind of file, ways to damage a file, and checks that its derived tables are right."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.system.clock import SystemClock
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from lake.repair.repair import repair_lake
from lake.tables.aggregate import partials_from
from lake.tables.staging import PositionUpdate
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.data.lake_rows import readings, receive_on_time

SUMS = "SELECT device, time_bucket(INTERVAL 1 MINUTE, ts) AS minute, sum(value) AS total FROM readings GROUP BY ALL"
STATE = b"state" * 5000


def flip(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 0x04
    path.write_bytes(content)


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def delete(path: Path) -> None:
    path.unlink()


def make_job() -> Job:
    job = Job("plant")
    job.sql("sums", SUMS, stored=True)

    @job.step(stream="readings", table="counts", key="device", state={"n": 0})
    def counts(row: Any, state: Any) -> Any:
        state["n"] += 1
        return {"n": state["n"]}

    return job


def append_readings(lake: Commits, *devices: str, seq: int = 1) -> Path:
    """Commit 20 readings of each device with their minutes, and return the new file of `readings`."""
    rows = pa.concat_tables(readings(20, seq=seq, device=device, step_us=4_000_000) for device in devices)
    lake.write({"readings": receive_on_time(rows), "readings_1m": partials_from(rows)})
    return Path(lake.snapshot().files("readings")[0])


def run_job(lake: Commits) -> None:
    catch_up(start_steps(lake, make_job()))
    engine = SqlEngine(lake, SystemClock(), self_check=False)
    assert any(not engine.step() for _ in range(100))


def maintain(lake: Commits) -> None:
    maintenance = Maintenance(lake)
    assert any(maintenance.step() is None for _ in range(100))


def make_link(job: str, state: bytes) -> PositionUpdate:
    return PositionUpdate(
        job=job, partition=0, origin_transaction=0, offset=7, topic_id="t", last_record_crc=1, state=state
    )


def back_up(lake: Commits, folder: Path) -> None:
    pinned = lake.pin_for_backup()
    pinned.copy_states(folder)
    pinned.copy_to(folder, None, pytest.fail)


def repair(lake: Commits, backup: Path | None = None, *, is_confirmed: bool = True) -> bool:
    """Return True if damage remains."""
    lake.close()
    return repair_lake(lake.location, backup, lake.clock, print, is_confirmed=is_confirmed)


def build_lake(folder: Path) -> None:
    """Create the lake. After its newest checkpoint, it has one commit to the table `notes`, and uncommitted rows."""
    with pytest.MonkeyPatch.context() as patch, open_commits(folder, create=True) as lake:
        patch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 2)
        patch.setattr("lake.maintenance.summary_writer.ROWS_MIN", 30)
        patch.setattr("lake.maintenance.hourly_rollup.SOURCE_ROWS_MIN", 1)
        for seq, devices in enumerate([("a", "c"), ("b",), ("a",)], 1):
            append_readings(lake, *devices, seq=seq)
        run_job(lake)
        maintain(lake)
        lake.coordinator.write_checkpoint()

        lake.write({"notes": pa.table({"n": [1]})}, [make_link("large", STATE)])
        lake.coordinator.write_checkpoint()
        lake.write({"notes": pa.table({"n": [2]})})
        assert lake.expose_uncommitted({"notes": pa.table({"n": [3]})}, [make_link("held", b"")])


def select(lake: Commits, sql: str) -> list[tuple[Any, ...]]:
    """Return the sorted result from the committed rows, with stored tables as they are stored."""
    rows = lake.snapshot(held=False, merged=False).query(f"FROM ({sql}) ORDER BY ALL").dicts()
    return [tuple(row.values()) for row in rows]


def assert_derived_tables_match_readings(lake: Commits) -> None:
    sums = select(lake, SUMS)
    assert select(lake, "SELECT device, minute, sum(sum) FROM readings_1m GROUP BY ALL") == sums
    assert select(lake, "SELECT device, minute, total FROM sums") == sums
    assert select(lake, "SELECT device, sum(count) FROM readings_1h GROUP BY ALL") == select(
        lake, "SELECT device, count(*) FROM readings GROUP BY ALL"
    )
    assert select(lake, "SELECT device, n FROM counts") == select(
        lake, "SELECT device, row_number() OVER (PARTITION BY device) FROM readings"
    )
    assert select(lake, "SELECT device, name, ts FROM latest") == select(
        lake, "SELECT device, name, max(ts) FROM readings GROUP BY ALL"
    )
