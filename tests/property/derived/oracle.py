"""What the tables of jobs should contain. It shares no code with the planner, the engine or the lake's queries.

The exception is `SERIES_MACROS`, whose results test_series_macros.py compares with pandas.

The oracle keeps every row that was accepted and not deleted, and never expires one. It runs each query unchanged over
all of them. The only thing that it takes from the product is when a table's horizon moves: it then keeps its own answer
for the results before the horizon, and withholds later changes to the input before `keep_from`.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from functools import cache
from typing import Any

import duckdb
import pyarrow as pa

from lake.query.macros.series_macros import SERIES_MACROS

from .operations import Definition
from .steps import STEPS, Row, run_step

Inputs = Mapping[str, tuple[Row, ...]]

NEVER = -(2**63)
STREAMS = ("readings", "doors")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_BUCKET_ORIGIN_US = 946_857_600_000_000
"""DuckDB starts its buckets on 3 January 2000."""
_TIME = pa.timestamp("us", "UTC")
_STREAM_SCHEMA = pa.schema(
    {"ts": _TIME, "device": pa.string(), "name": pa.string(), "value": pa.float64(), "received_at": _TIME}
    | {"epoch": pa.int64(), "seq": pa.int64()}
)
_SCHEMAS = dict.fromkeys(STREAMS, _STREAM_SCHEMA) | {"sites": pa.schema({"device": pa.string(), "site": pa.string()})}

_SETUP = """
SET TimeZone = 'UTC';
CREATE MACRO hop(rows, every, length) AS TABLE
    SELECT * EXCLUDE (back) FROM (
        SELECT *, time_bucket(every, ts) - every * back::INT AS window_start
        FROM query_table(rows), range(16) AS steps(back))
    WHERE ts < window_start + length;
CREATE MACRO session(rows, gap, key, split := INTERVAL '10000 years') AS TABLE
    SELECT * EXCLUDE (is_first), max(ts) FILTER (is_first) OVER (PARTITION BY key ORDER BY ts) AS window_start
    FROM (SELECT *, 0 = count(*) OVER (
            PARTITION BY key, CASE WHEN split < INTERVAL '1 year' THEN time_bucket(split, ts) END
            ORDER BY ts RANGE BETWEEN gap PRECEDING AND INTERVAL '1 microsecond' PRECEDING) AS is_first
        FROM query_table(rows));
"""


def to_us(value: date) -> int:
    moment = value if isinstance(value, datetime) else datetime.combine(value, time())
    return (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // timedelta.resolution


def from_us(time_us: int) -> datetime:
    return _EPOCH + timedelta(microseconds=time_us)


def get_time(row: Row) -> int:
    """Return the time of an input row or a result. A row without one is never frozen."""
    unnamed = (value for name, value in row.items() if name.startswith("time_bucket(") and value)
    value = row.get("row_ts") or row.get("start") or row.get("ts") or next(unnamed, None)
    return -NEVER if value is None else to_us(value)


@dataclass
class Table:
    """What is known about one derived table.

    Attributes:
        frozen: The results before `horizon`.
        withheld: For each stream, a time and the rows before it, as they were when `keep_from` passed them.
        optional_before: Results before this time may be missing, because the table is younger than their rows.
        unknown: Ranges of time in which the results may be anything.
        withheld_by_key: For a step, the horizon of each key, and its rows before that.
        grace_s: The grace periods of a final table, by the first window to which each applies.
        awaited_since: Retention must wait for the table for a quarter of its age from this time on.
        has_missed_lookup: Whether `sites` has changed while the table had frozen results.
    """

    job: str
    definition: Definition
    horizon: int = NEVER
    frozen: list[Row] = field(default_factory=list)
    withheld: dict[str, tuple[int, tuple[Row, ...]]] = field(default_factory=dict)
    optional_before: int = NEVER
    unknown: list[tuple[int, int]] = field(default_factory=list)
    withheld_by_key: dict[str, tuple[int, tuple[Row, ...]]] = field(default_factory=dict)
    grace_s: dict[int, int] = field(default_factory=dict)
    awaited_since: int = NEVER
    has_missed_lookup: bool = False

    def define(self, definition: Definition) -> None:
        self.definition = definition
        self.grace_s[self.horizon] = definition.final_s

    def find_window(self, time_us: int) -> int:
        """Return the start of a final table's window. Without a bucket, it is a second long."""
        return time_us - (time_us - _BUCKET_ORIGIN_US) % ((self.definition.window_s or 1) * 1_000_000)

    def find_closing_time(self, window: int) -> int:
        grace_s = self.grace_s[max(start for start in self.grace_s if start <= window)]
        return window + ((self.definition.window_s or 1) + grace_s) * 1_000_000

    def counts(self, row: Row) -> bool:
        """Return True if a reading has arrived in time for a final table."""
        time_us = get_time(row)
        window = self.find_window(time_us)
        last_us = self.find_closing_time(window) - (1 if self.definition.window_s else window + 1_000_000 - time_us)
        return not row["unset_clock"] and to_us(row["received_at"]) <= last_us

    def get_key(self, row: Row) -> str:
        """Return the part of a step's key that decides about its horizon."""
        return str(row[STEPS[self.definition.sql].key[0]])

    def withhold_by_key(self, rows: Iterable[Row]) -> list[Row]:
        withheld = self.withheld_by_key
        current = [row for row in rows if get_time(row) >= withheld.get(self.get_key(row), (NEVER,))[0]]
        return [*(row for _, key_rows in withheld.values() for row in key_rows), *current]

    def freeze_key(self, key: str, rows: Iterable[Row], horizon: int) -> None:
        seen = (row for row in self.withhold_by_key(rows) if self.get_key(row) == key)
        self.withheld_by_key[key] = horizon, tuple(row for row in seen if get_time(row) < horizon)

    def withhold(self, inputs: Inputs) -> Inputs:
        """Return `inputs` without the changes that came too late for this table."""
        return {
            **inputs,
            **{
                stream: (*rows, *(row for row in inputs[stream] if get_time(row) >= start))
                for stream, (start, rows) in self.withheld.items()
            },
        }


class Oracle:
    """The rows of the inputs, and the tables of all jobs. `inputs` is replaced by each change, never modified."""

    def __init__(self, clock: Callable[[], int]) -> None:
        self._clock = clock
        self.inputs: Inputs = dict.fromkeys(_SCHEMAS, ())
        self.tables: dict[str, Table] = {}

    def append(self, table: str, rows: list[Row]) -> None:
        self.inputs = {**self.inputs, table: (*self.inputs[table], *rows)}

    def delete(self, table: str, matches: Callable[[Row], bool]) -> list[Row]:
        """Delete the matching rows, and return them."""
        rows = self.inputs[table]
        self.inputs = {**self.inputs, table: tuple(row for row in rows if not matches(row))}
        return [row for row in rows if matches(row)]

    def erase(self, device: str) -> None:
        for name in self.inputs:
            self.delete(name, lambda row: row["device"] == device)
        for table in self.tables.values():
            table.frozen = [row for row in table.frozen if row.get("device") != device]
            # The state of other keys, such as a reading's name, keeps what the device has contributed.
            table.withheld_by_key.update({device: (table.withheld_by_key.get(device, (NEVER,))[0], ())})
            for stream, (start, rows) in table.withheld.items():
                # lag() over all devices cannot fall back on earlier rows, because retention may have deleted them.
                kept = _keep_last_of_each_name(rows) if "PARTITION BY name" in table.definition.sql else rows
                table.withheld[stream] = start, tuple(row for row in kept if row["device"] != device)

    def list_reads(self, name: str) -> list[str]:
        """Return the inputs and derived tables that a table reads, directly or through views."""
        definition = self.tables[name].definition
        words = {*re.findall(r"\w+", definition.source or definition.sql.replace("wide", "readings"))}
        words -= {*re.findall(r"(\w+) AS \(FROM (?!\1)\w+\)", definition.sql)}  # A CTE that hides a table.
        reads = []
        for word in sorted(words):
            if word in self.tables and self.tables[word].definition.kind == "view":
                reads += self.list_reads(word)
            elif word in self.inputs or re.fullmatch(r"t\d", word):
                reads.append(word)
        return reads

    def compute(self, name: str, inputs: Inputs, derived: Mapping[str, list[Row]]) -> list[Row]:
        """Return the rows that a table should have. `derived` has the rows of the derived tables that it reads."""
        table = self.tables[name]
        inputs = {**table.withhold(inputs), **derived}
        if table.definition.kind == "keyed":
            seen = [row for row in table.withhold_by_key(inputs[table.definition.source]) if not row.get("unset_clock")]
            watermark = from_us(self._clock() // 1000 * 1000)
            return run_step(STEPS[table.definition.sql], timedelta(seconds=table.definition.window_s), seen, watermark)
        is_final = table.definition.kind == "final"
        rows = self._evaluate_closed(table, inputs) if is_final else self._evaluate(table.definition, inputs)
        return [*table.frozen, *(row for row in rows if get_time(row) >= table.horizon)]

    def compute_from_inputs(self, name: str, inputs: Inputs) -> list[Row]:
        derived = {read: self.compute_from_inputs(read, inputs) for read in self.list_reads(name) if read not in inputs}
        return self.compute(name, inputs, derived)

    def freeze(self, name: str, inputs: Inputs, horizon: int, keep_from: Mapping[str, int]) -> None:
        """Move a table's horizon. `inputs` are those of the moment when the engine decided that."""
        table = self.tables[name]
        table.frozen = [row for row in self.compute_from_inputs(name, inputs) if get_time(row) < horizon]
        table.horizon = horizon
        seen = table.withhold(inputs)
        for stream in keep_from.keys() & STREAMS:
            start = keep_from[stream]
            table.withheld[stream] = start, tuple(row for row in seen[stream] if get_time(row) < start)

    def _evaluate_closed(self, table: Table, inputs: Mapping[str, Any]) -> list[Row]:
        """Evaluate each closed window over the rows that had been received when it closed."""
        counted = [row for row in inputs["readings"] if table.counts(row)]
        results = []
        for window in {table.find_window(get_time(row)) for row in counted}:
            closing = table.find_closing_time(window)
            if table.horizon <= window and closing <= self._clock():
                streams = {
                    "readings": [row for row in counted if table.find_window(get_time(row)) == window],
                    "doors": [row for row in inputs["doors"] if to_us(row["received_at"]) < closing],
                }
                results += self._evaluate(table.definition, {**inputs, **streams})
        return results

    def _evaluate(self, definition: Definition, inputs: Mapping[str, Any]) -> list[Row]:
        sql = definition.sql
        views = [table.definition for table in self.tables.values() if table.definition.kind == "view"]
        for view in views:
            sql = re.sub(rf"\b{view.name}\b", f"({view.sql})", sql)
        if inline := re.search("<<(.*)>>", sql):
            sql = f"WITH inline_rows AS ({inline[1]}) {sql.replace(inline[0], 'inline_rows')}"
        tables = {name: [row for row in rows if not row.get("unset_clock")] for name, rows in inputs.items()}
        connection = _connect()
        for name, rows in tables.items():
            if name in sql:
                connection.register(name, pa.Table.from_pylist(rows, _SCHEMAS.get(name, _STREAM_SCHEMA)))
        if "wide" in sql:
            connection.register("wide", _pivot(tables["readings"]))
        results: list[Row] = connection.sql(sql).to_arrow_table().to_pylist()
        return results


@cache
def _connect() -> duckdb.DuckDBPyConnection:
    """Return a plain DuckDB. It holds nothing but the macros and the rows of the latest query."""
    connection = duckdb.connect(config={"threads": 1})
    connection.execute(";".join([_SETUP, *SERIES_MACROS]))
    return connection


def _keep_last_of_each_name(rows: Iterable[Row]) -> list[Row]:
    timed = sorted((row for row in rows if not row["unset_clock"]), key=get_time)
    last = {row["name"]: row["ts"] for row in timed}
    return [row for row in timed if row["ts"] == last[row["name"]]]


def _pivot(readings: list[Row]) -> pa.Table:
    """Return the view `wide`. Of two values for one name and time, the one that was sent later counts."""
    rows: dict[tuple[str, datetime], Row] = {}
    for reading in sorted(readings, key=lambda row: row["seq"]):
        row = rows.setdefault((reading["device"], reading["ts"]), {"device": reading["device"], "ts": reading["ts"]})
        if reading["value"] is not None:
            row[reading["name"]] = reading["value"]
    schema = pa.schema({"device": pa.string(), "ts": _TIME, "heat": pa.float64(), "power": pa.float64()})
    return pa.Table.from_pylist([*rows.values()], schema)
