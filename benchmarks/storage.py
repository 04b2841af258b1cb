"""Measure the bytes on disk for each reading of a new lake with default settings, by table.

    python benchmarks/storage.py [--days 16] [--interval-s 60] [--columns]

It creates the reference lake as a worker does, and writes one file a day. A worker's maintenance then merges the files,
stores the hours, and stores the minutes if the readings are dense. The last line is for the other mode of
`readings_1m`. The sizes are those of the live data files; replaced ones are deleted after an hour.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import pyarrow.parquet as pq

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.reference_lake import ReferenceLake
from lake.compaction.compaction_plan import PERIOD_US
from lake.doctor.minute_advice import count_bytes
from lake.maintenance.scheduler import Maintenance
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.user_transactions.minute_switch import MinuteSwitch
from lake.user_transactions.new_lake import open_worker_lake
from tests.support.faults.lake_keeper import run_maintenance

_DAY_US = 86_400_000_000


def _find_period_end() -> int:
    """Return the day on which compaction's last period ended. Otherwise today's date would decide which files merge."""
    return time.time_ns() // 1000 // PERIOD_US * PERIOD_US // _DAY_US


def _print_tables(label: str, snapshot: InternalSnapshot) -> None:
    sizes = {table: count_bytes(snapshot, table) / snapshot.rows("readings") for table in snapshot.tables}
    parts = ", ".join(f"{table} {size:.2f}" for table, size in sizes.items())
    mode = "view" if snapshot.minutes_are_view else "table"
    print(f"{label}, minutes as a {mode}: {sum(sizes.values()):.2f} bytes a reading ({parts})")


def _print_columns(snapshot: InternalSnapshot, table: str) -> None:
    sizes = Counter[str]()
    for file in snapshot.files(table):
        metadata = pq.read_metadata(file)
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            for column in map(group.column, range(group.num_columns)):
                sizes[column.path_in_schema] += column.total_compressed_size
    readings = snapshot.rows("readings")
    print(f"  {table}: " + ", ".join(f"{name} {size / readings:.2f}" for name, size in sizes.items()))


def main() -> int:
    """Print one line for each state of the lake."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=16)
    parser.add_argument("--interval-s", type=int, default=60, help="a shorter one gives the same readings in less time")
    parser.add_argument("--columns", action="store_true", help="also print the merged tables' bytes by column")
    arguments = parser.parse_args()
    shape = ReferenceLake(
        arguments.days,
        days_per_file=1,
        has_minutes=False,
        is_sorted=False,
        end_day=_find_period_end(),
        interval_ms=1000 * arguments.interval_s,
    )
    with tempfile.TemporaryDirectory() as folder, open_worker_lake(folder) as commits:
        shape.write(Path(folder))
        _print_tables("as written", commits.snapshot())

        maintenance = Maintenance(commits, stores_minutes=True)
        run_maintenance(maintenance)
        maintained = commits.snapshot()
        _print_tables("maintained", maintained)
        if arguments.columns:
            for table in ("readings",) if maintained.minutes_are_view else ("readings", "readings_1m"):
                _print_columns(maintained, table)

        started_s = time.process_time()
        MinuteSwitch(commits).switch(to_view=not maintained.minutes_are_view)
        _print_tables(f"switched in {time.process_time() - started_s:.1f} CPU s", commits.snapshot())
    return 0


if __name__ == "__main__":
    sys.exit(main())
