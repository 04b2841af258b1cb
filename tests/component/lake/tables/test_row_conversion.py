"""Tests that steps of both kinds, transactions and JobKit take the same ordinary values as rows."""

import dataclasses
import subprocess
import sys
from array import array
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RejectError
from edgewater.testing import JobKit
from lake.tables.row_conversion import convert_rows
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.protocol import RunRequest, decode_rows, encode_rows

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
ROWS = [
    {"ts": NOON, "label": "a", "n": 1, "x": 0.5},
    {"ts": NOON + timedelta(seconds=1), "label": "b", "n": 2, "x": 1.5},
]


@dataclasses.dataclass
class Result:
    ts: datetime
    label: str
    n: int
    x: float


class ResultTuple(NamedTuple):
    ts: datetime
    label: str
    n: int
    x: float


def reuse_one_dict() -> Iterator[dict[str, Any]]:
    row: dict[str, Any] = {}
    for values in ROWS:
        row.update(values)
        yield row


def build_numpy_values(row: dict[str, Any]) -> dict[str, Any]:
    time = np.datetime64(row["ts"].replace(tzinfo=None), "ns")
    return {"ts": time, "label": np.str_(row["label"]), "n": np.uint8(row["n"]), "x": np.float32(row["x"])}


def build_structured_array() -> np.ndarray:
    values = [tuple(build_numpy_values(row).values()) for row in ROWS]
    return np.array(values, [("ts", "M8[ns]"), ("label", "U1"), ("n", "i8"), ("x", "f8")])


FORMS: dict[str, Callable[[], Any]] = {
    "dicts": lambda: ROWS,
    "dataclasses": lambda: [Result(**row) for row in ROWS],
    "named tuples": lambda: tuple(ResultTuple(**row) for row in ROWS),
    "generator that reuses its dict": reuse_one_dict,
    "numpy values": lambda: map(build_numpy_values, ROWS),
    "structured array": build_structured_array,
    "another zone": lambda: [row | {"ts": row["ts"].astimezone(timezone(timedelta(hours=2)))} for row in ROWS],
    "record batch": lambda: pa.RecordBatch.from_pylist(ROWS),
    "pandas": lambda: pd.DataFrame(ROWS).astype({"ts": "datetime64[ns, Europe/Berlin]", "label": "category"}),
    "filtered pandas": lambda: pd.DataFrame([*ROWS, *ROWS, *ROWS]).iloc[[4, 1]],
    "pandas by time": lambda: pd.DataFrame(ROWS).set_index("ts"),
    "pandas with a named range": lambda: pd.DataFrame(ROWS).drop(columns="n").set_axis(pd.RangeIndex(1, 3, name="n")),
    "pandas records": lambda: pd.DataFrame(ROWS).assign(absent=pd.NaT).to_dict("records"),
    "polars": lambda: pl.DataFrame(ROWS).cast({"n": pl.UInt32, "label": pl.Categorical}),
    "frames and rows": lambda: iter([pl.DataFrame(ROWS[:1]), ROWS[1]]),
}


@pytest.fixture(params=FORMS)
def create_rows(request: pytest.FixtureRequest) -> Callable[[], Any]:
    return FORMS[request.param]


def read_rows(table: pa.Table) -> list[dict[str, Any]]:
    assert table.schema.field("ts").type == pa.timestamp("us", tz="UTC")
    return table.select([*ROWS[0]]).to_pylist()


def run_stateful(function: Any, **options: Any) -> dict[str, pa.Table]:
    job = Job("j")
    job.step(stream="readings", key="device", **options or {"table": "out"})(function)
    request = RunRequest("out", encode_rows(pa.table({"device": ["d"]})), [0], ['["d"]'], [1], [None])
    reply = LocalRunner(job).run(request)
    assert not reply.failures
    return {table: decode_rows(part) for table, (part,) in reply.results.items()}


def run_stateless(function: Any, **options: Any) -> JobKit:
    job = Job("j")
    job.step(stream="readings", **options or {"table": "out"})(function)
    kit = JobKit(job)
    kit.feed("readings", [{"name": "temp", "value": 1.0}])
    return kit


def test_stateless_step_can_return_each_form(create_rows: Callable[[], Any]) -> None:
    kit = run_stateless(lambda rows: create_rows())
    assert kit.dead_letters == []
    assert read_rows(kit.tables["out"]) == ROWS
    assert kit.tables["out"].num_columns == 4


def test_stateful_step_can_return_each_form(create_rows: Callable[[], Any]) -> None:
    assert read_rows(run_stateful(lambda row, state: create_rows())["out"]) == ROWS


def test_kit_can_be_fed_each_form(create_rows: Callable[[], Any]) -> None:
    job = Job("j")
    job.step(stream="events", table="out")(lambda rows: rows)
    kit = JobKit(job)
    kit.feed("events", create_rows())
    assert read_rows(kit.tables["out"]) == ROWS


def test_transaction_takes_each_form(tmp_path: Path) -> None:
    with lake.open(tmp_path, create=True) as here:
        here.commit({"appended": FORMS["polars"](), "replaced": [{"n": 7}], "emptied": ROWS})
        with here.transaction() as transaction:
            for create_rows in FORMS.values():
                transaction.append("appended", create_rows())
            transaction.overwrite("replaced", reuse_one_dict())
            transaction.overwrite("emptied", [])
        assert here.query("SELECT *, count(*) AS copies FROM appended GROUP BY ALL ORDER BY ts").dicts() == [
            row | {"copies": len(FORMS) + 1} for row in ROWS
        ]
        assert here.query("FROM replaced ORDER BY ts").dicts() == ROWS
        assert here.query("FROM emptied").dicts() == []


def test_generator_function_yields_rows_for_several_tables() -> None:
    def split(*_: Any) -> Iterator[dict[str, Any]]:
        yield {"out": ROWS[0], "other": None}
        yield {"out": Result(**ROWS[1]), "other": pd.DataFrame(ROWS)}

    for tables in run_stateless(split, tables=("out", "other")).tables, run_stateful(split, tables=("out", "other")):
        assert (read_rows(tables["out"]), read_rows(tables["other"])) == (ROWS, ROWS)


def test_exception_in_a_generator_has_the_traceback_of_the_step_and_keeps_no_rows() -> None:
    def half(_: Any) -> Iterator[dict[str, Any]]:
        yield ROWS[0]
        raise TypeError("half way")

    kit = run_stateless(half)
    assert kit.dead_letters[0].reason.splitlines()[2].endswith("in half")
    assert kit.tables["out"].num_rows == 0


@pytest.mark.parametrize("empty", [[], pd.DataFrame({"label": []}), pd.DataFrame(), pl.DataFrame()], ids=repr)
def test_empty_result_appends_nothing_whatever_its_types(empty: Any) -> None:
    results = iter([ROWS, empty])
    kit = run_stateless(lambda rows: next(results))
    kit.feed("readings", [{"name": "temp", "value": 1.0}])
    assert kit.dead_letters == []
    assert read_rows(kit.tables["out"]) == ROWS


@pytest.mark.parametrize(
    ("value", "item_type"),
    [
        (np.array([1, 2], np.float32), pa.float32()),
        (array("f", [1, 2]), pa.float32()),
        (np.arange(4.0)[1:3], pa.float64()),
        (np.array([1, 2]), pa.float64()),
        (deque([np.float64(1), 2.0]), pa.float64()),
        (pd.Series([1.0, 2.0]), pa.float64()),
    ],
)
def test_array_in_a_row_is_one_value(value: Any, item_type: pa.DataType) -> None:
    column = convert_rows([{"wave": value}, {"wave": None}])["wave"]
    assert (column.to_pylist(), column.type.value_type) == ([[1.0, 2.0], None], item_type)


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ("text", "the rows are of type str; give a pandas"),
        ([(1, 2)], "the rows are of type list of tuple"),
        (np.ones(3), "the rows are of type ndarray of float64"),
        ({"a": [1, 2], "b": np.ones(2)}, r"could be columns or one row of arrays; write pyarrow.table\(columns\)"),
        ([{"a": 1.5}, {"a": True}], "column 'a' has both bool and float"),
        ([{"a": 1}, {"a": "x"}], "column 'a': .*; give values of one type"),
        ([{"a": None}], "no column with a value"),
        ([{1: 1}], "the column name 1 is not a string"),
        ([{"at": NOON}, {"at": NOON.replace(tzinfo=None)}], "column 'at' has times without a zone; add one"),
        (pd.DataFrame({"at": [NOON.replace(tzinfo=None)]}), "column 'at' has times without a zone.*tz_localize"),
        (pd.DataFrame({"a": [1]}, index=[NOON]), "the index of the DataFrame has no name; keep it with"),
        (pd.DataFrame({"a": [1, "x"]}), "the DataFrame is not a table that Arrow can read: .*column a"),
        (pd.Series([1.0]), "the Series is not a table"),
        (pl.DataFrame({"a": pl.Series([2**63], dtype=pl.UInt64)}), "column 'a' does not fit into int64"),
    ],
)
def test_rows_that_could_be_misread_are_refused_with_the_remedy(rows: Any, message: str) -> None:
    with pytest.raises(RejectError, match=message):
        convert_rows(rows)


@pytest.mark.parametrize("column", [pd.period_range("2026-01", periods=1, freq="M"), pd.cut([1], [0, 2])])
def test_steps_of_both_kinds_refuse_a_pandas_extension_type(column: Any) -> None:
    job = Job("j")
    job.step(stream="readings", table="out", key="device")(lambda row, state: pd.DataFrame({"a": column}))
    request = RunRequest("out", encode_rows(pa.table({"device": ["d"]})), [0], ['["d"]'], [1], [None])
    (stateful,) = LocalRunner(job).run(request).failures
    (stateless,) = run_stateless(lambda rows: pd.DataFrame({"a": column})).dead_letters
    assert stateful.reason == stateless.reason
    assert "column 'a' has type pandas." in stateful.reason


def test_conversion_needs_no_library_of_frames() -> None:
    code = """
import sys
sys.modules.update(numpy=None, polars=None)  # pandas cannot be imported without numpy.
from lake.tables.row_conversion import convert_rows
print(convert_rows([{"a": [1]}]).num_rows)
"""
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, check=True).stdout == b"1\n"
