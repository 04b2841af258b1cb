"""Read a Delta log as Spark's stream does with `skipChangeCommits`, and write the transactions that could mislead it.

`tests/e2e/lake/test_engines_guide.py` compares this reader with Spark.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pyarrow as pa
import pyarrow.parquet as pq

from edgewater.system.clock import SystemClock
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.records import Decision, RemovedFile, TableChange
from tests.support.data.lake_rows import readings
from tests.support.faults.lake_keeper import ClockAhead, run_maintenance


def _read_rows(storage: Storage, name: str) -> pa.Table:
    content = storage.read(paths.table_file("readings", name))
    if content is None:
        raise FileNotFoundError(name)
    return pq.ParquetFile(pa.BufferReader(content)).read()


class DeltaStream:
    """Collects the `values` of `readings`, from the first version on."""

    def __init__(self, storage: Storage) -> None:
        self.values: list[float] = []
        self._storage = storage
        self._next_version = 0

    def catch_up(self) -> list[float]:
        """Return all values so far, sorted. Raise FileNotFoundError if a version or a file is gone."""
        log = paths.delta_log_folder("readings")
        last = max(paths.parse_record_numbers(self._storage.list(log)), default=-1)
        for version in range(self._next_version, last + 1):
            content = self._storage.read(f"{log}/{version:020d}.json")
            if content is None:
                raise FileNotFoundError(f"version {version}")

            actions = [json.loads(line) for line in content.splitlines()]
            if any(action["remove"]["dataChange"] for action in actions if "remove" in action):
                continue
            for action in actions:
                if "add" in action and action["add"]["dataChange"]:
                    self.values += _read_rows(self._storage, action["add"]["path"])["value"].to_pylist()
        self._next_version = last + 1
        return sorted(self.values)


class ReadingsWriter:
    """Commits readings with distinct values, without publishing them. `appended` has all values."""

    def __init__(self, lake: Commits) -> None:
        self.lake = lake
        self.appended: list[float] = []

    def append(self, device: str = "pump", age_s: int = 0) -> None:
        values = [float(len(self.appended) + index) for index in range(3)]
        rows = readings(3, seq=len(self.appended) + 1, device=device, values=values)
        times = pa.array([SystemClock().time_us() - age_s * 1_000_000] * 3, rows["ts"].type)
        rows = rows.set_column(rows.column_names.index("ts"), "ts", times)
        self.lake.commit(self.lake.prepare({"readings": rows}))
        self.appended += values

    def rewrite(self, *, deletes_row: bool) -> None:
        """Merge the two newest files, even unpublished ones, as a compaction or as a deletion of their first row."""
        storage = self.lake.storage
        names = self.lake.coordinator.read_state(lambda state: list(state.tables["readings"].files))[-2:]
        rows = pa.concat_tables(_read_rows(storage, name) for name in names)
        staged = self.lake.prepare({"readings": rows.slice(1) if deletes_row else rows}).decision

        removes = tuple(RemovedFile(name, storage.size(paths.table_file("readings", name)) or 0) for name in names)
        change = TableChange(adds=staged.changes["readings"].adds, removes=removes, data_change=deletes_row)
        self.lake.coordinator.commit(Decision(staged.staging, {"readings": change}))

    def commit_mixed_round(self) -> None:
        """Commit five transactions, each of which needs a Delta version of its own."""
        self.append()
        self.rewrite(deletes_row=False)
        self.append()
        self.rewrite(deletes_row=True)
        self.append()


@contextmanager
def without_background_publisher() -> Iterator[None]:
    """Let commits wait for `publish()`, so that the test decides which of them are applied together."""
    with patch("lake.transaction_log.background_publisher.BackgroundPublisher.start"):
        yield


def maintain_later(lake: Commits, hours: float) -> str:
    """Run all maintenance on a new handle whose clock is `hours` ahead, and return what it did."""
    lake.close()
    with open_commits(lake.location, clock=ClockAhead(hours)) as later:
        return "\n".join(run_maintenance(Maintenance(later)))
