"""Store the queries of a benchmark through the engine, and compare them with plain DuckDB over rows in memory."""

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived.planner import plan_in_snapshot
from lake.derived.status import read_stored_status
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.wait import DEADLINE_S

START = datetime(2026, 1, 1, tzinfo=UTC)
_LATE_SHARE = 0.05

Row = dict[str, Any]


@dataclass(frozen=True)
class Query:
    """A query as a user would store it. `reference` is its meaning in plain SQL, if `sql` uses Edgewater's macros."""

    sql: str
    reference: str = ""


def split_into_deliveries(
    streams: Mapping[str, Sequence[Row]], cuts: Sequence[datetime], chance: random.Random
) -> list[dict[str, pa.Table]]:
    """Return a delivery for each period between `cuts`, and a last one with late rows of every period."""
    deliveries: list[dict[str, list[Row]]] = [{} for _ in range(len(cuts) + 2)]
    newest = max(row["ts"] for rows in streams.values() for row in rows)
    for stream, rows in streams.items():
        for row in rows:
            is_late = chance.random() < _LATE_SHARE
            delivery = deliveries[-1 if is_late else sum(row["ts"] >= cut for cut in cuts)]
            received_at = (newest if is_late else row["ts"]) + timedelta(seconds=chance.uniform(0, 30))
            delivery.setdefault(stream, []).append(row | {"received_at": received_at})
    return [{stream: _build_stream(rows) for stream, rows in delivery.items()} for delivery in deliveries]


def _build_stream(rows: list[Row]) -> pa.Table:
    return pa.Table.from_pylist(rows).append_column("unset_clock", pa.nulls(len(rows), pa.string()))


class Workload:
    """A lake with a job that stores `queries`, and a DuckDB database that gets the same changes."""

    def __init__(self, folder: Path, queries: Mapping[str, Query]) -> None:
        self._queries = queries
        self._clock = ManualClock(int(START.timestamp() * 1e6))
        self._lake = open_commits(folder, create=True)
        self._engine = SqlEngine(self._lake, self._clock, self_check=False)
        self._oracle = duckdb.connect(config={"threads": 1})
        self._oracle.execute("SET TimeZone = 'UTC'")

    def close(self) -> None:
        self._oracle.close()
        self._lake.close()

    def register(self) -> None:
        job = Job("benchmark")
        for name, query in self._queries.items():
            job.sql(name, query.sql, stored=True)
        register_job(self._lake, job)

    def append(self, tables: Mapping[str, pa.Table]) -> None:
        self._lake.write(tables)
        for name, rows in tables.items():
            self._oracle.register("new_rows", rows)
            self._oracle.execute(f"CREATE TABLE IF NOT EXISTS {name} AS FROM new_rows LIMIT 0")
            self._oracle.execute(f"INSERT INTO {name} FROM new_rows")

    def delete(self, table: str, condition: str) -> None:
        transact(self._lake, lambda change: change.delete(table, condition), DEADLINE_S)
        assert self._oracle.execute(f"DELETE FROM {table} WHERE {condition}").fetchall() != [(0,)]

    def refresh(self) -> None:
        self._clock.advance(3600)
        while self._engine.step():
            pass
        snapshot = self._lake.snapshot(merged=False)
        statuses = {entry.name: read_stored_status(snapshot, entry) for entry in snapshot.catalog}
        assert {name: status.problem for name, status in statuses.items() if status.problem or status.is_behind} == {}

    def is_incremental(self, sql: str) -> bool:
        return not plan_in_snapshot(self._lake.snapshot(), "result", sql).full_refresh_reason

    def assert_equal_to_duckdb(self, names: Iterable[str], *, merged: bool = False) -> None:
        """Compare the stored rows or, with `merged`, the rows that a user's query gets."""
        snapshot = self._lake.snapshot(merged=merged)
        for name in names:
            query = self._queries[name]
            expected = _sort_rows(self._oracle.sql(query.reference or query.sql).to_arrow_table().to_pylist())
            actual = _sort_rows(snapshot.query(f"FROM {name}").dicts())
            assert expected, f"{name} has no rows, so the comparison would prove nothing"
            assert len(actual) == len(expected), name
            for row, expected_row in zip(actual, expected, strict=True):
                assert row == {key: _allow_rounding(value) for key, value in expected_row.items()}, name

    def run(self, deliveries: Sequence[Mapping[str, pa.Table]], deletion: tuple[str, str]) -> None:
        """Feed the deliveries, of which the last is late, and then delete rows. Compare after each change."""
        incremental = None
        for number, delivery in enumerate(deliveries):
            self.append(delivery)
            if incremental is None:
                self.register()
                incremental = [name for name, query in self._queries.items() if self.is_incremental(query.sql)]
            elif number == len(deliveries) - 1:
                self.assert_equal_to_duckdb(incremental, merged=True)
            self.refresh()
            self.assert_equal_to_duckdb(self._queries)
        self.delete(*deletion)
        self.refresh()
        self.assert_equal_to_duckdb(self._queries)


def _allow_rounding(value: Any) -> Any:
    return pytest.approx(value, rel=1e-9) if isinstance(value, float) else value


def _sort_rows(rows: list[Row]) -> list[Row]:
    """Sort by all values, with fractions last, because their final digits can differ."""
    plain = [{key: _convert(value) for key, value in row.items()} for row in rows]
    return sorted(plain, key=lambda row: sorted((isinstance(v, float), key, str(v)) for key, v in row.items()))


def _convert(value: Any) -> Any:
    if isinstance(value, Decimal):
        return int(value) if value.as_tuple().exponent == 0 else float(value)
    return value.astimezone(UTC) if isinstance(value, datetime) else value
