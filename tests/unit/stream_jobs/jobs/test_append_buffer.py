"""Tests that the rows appended in one transaction get compatible schemas."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError
from stream_jobs.jobs.append_buffer import AppendBuffer, concat_chunks

BIG = (1 << 53) + 1


@pytest.fixture
def here(tmp_path: Path) -> lake.Lake:
    """Create a lake whose table `t` has a double column and a string column."""
    found = lake.open(tmp_path / "lake", create=True)
    found.commit({"t": pa.table({"level": [0.5], "name": ["a"]})})
    return found


def test_integers_are_converted_for_a_double_column_when_exact(here: lake.Lake) -> None:
    appends = AppendBuffer(here.check)
    appends.add({"t": pa.table({"level": [1, None, -(1 << 63), 1 << 62]})})
    (part,) = appends.tables["t"]
    assert part["level"].to_pylist() == [1.0, None, -(2.0**63), 2.0**62]
    assert part["name"].null_count == 4


@pytest.mark.parametrize("number", [BIG, -BIG, (1 << 63) - 1])
def test_integers_without_an_exact_double_are_rejected(here: lake.Lake, number: int) -> None:
    appends = AppendBuffer(here.check)
    with pytest.raises(RejectError, match="column 'level' of table t is double"):
        appends.add({"other": pa.table({"a": [1]}), "t": pa.table({"level": [number]})})
    assert appends.tables == {}


@pytest.mark.parametrize(
    ("second", "message"),
    [
        ({"new": ["text"]}, "column 'new' of table u was double in rows just before, these have string; send one type"),
        ({"NEW": [1.0]}, "column 'NEW' of table u was 'new' in rows just before"),
        (
            {"new": [BIG]},
            "column 'new' of table u is double in one of the rows that came together, and has values of int64",
        ),
    ],
)
def test_first_rows_of_a_transaction_define_a_new_tables_schema(
    here: lake.Lake, second: dict[str, Any], message: str
) -> None:
    appends = AppendBuffer(here.check)
    appends.add({"u": pa.table({"new": [1.5]})})
    with pytest.raises(RejectError, match=message):
        appends.add({"u": pa.table(second)})
    appends.add({"u": pa.table({"new": [2], "more": ["x"]})})
    here.commit({table: concat_chunks(parts) for table, parts in appends.tables.items()})
    rows = here.snapshot().query("SELECT * FROM u ORDER BY new").arrow().to_pylist()
    assert rows == [{"new": 1.5, "more": None}, {"new": 2.0, "more": "x"}]


def test_dictionary_and_plain_strings_concatenate_into_one_column() -> None:
    text = pa.array(["a", "b"])
    parts = [pa.table({"t": text.dictionary_encode(), "n": [1, 2]}), pa.table({"t": text}), pa.table({"n": [3]})]
    table = concat_chunks(parts)
    assert table["t"].to_pylist() == ["a", "b", "a", "b", None]
    assert table["n"].to_pylist() == [1, 2, None, None, 3]
    assert concat_chunks(parts[:1]) is parts[0]


def test_empty_table_is_not_appended_and_defines_no_types() -> None:
    appends = AppendBuffer()
    appends.add({"t": pa.table({"a": pa.array([], pa.string())})})
    appends.add({"t": pa.table({"a": [1]})})
    assert [part.num_rows for part in appends.tables["t"]] == [1]


def test_wider_type_widens_earlier_rows_of_the_same_transaction(here: lake.Lake) -> None:
    here.commit({"u": pa.table({"n": [1]})})
    appends = AppendBuffer(here.check)
    for numbers in ([2], [0.5], [3], pa.array([1.5], pa.float32())):
        appends.add({"u": pa.table({"n": numbers})})
    assert [part["n"].type for part in appends.tables["u"]] == [pa.float64()] * 4
    here.commit({table: concat_chunks(parts) for table, parts in appends.tables.items()})
    assert here.query("SELECT n FROM u ORDER BY n").arrow()["n"].to_pylist() == [0.5, 1.0, 1.5, 2.0, 3.0]


def test_wider_rows_are_rejected_for_all_tables_if_earlier_values_cannot_be_widened(here: lake.Lake) -> None:
    appends = AppendBuffer(here.check)
    appends.add({"u": pa.table({"n": [BIG]}), "v": pa.table({"n": [1]})})
    with pytest.raises(RejectError, match=r"column 'n' of table u is double in one of the rows .* send one type"):
        appends.add({"v": pa.table({"n": [0.5]}), "u": pa.table({"n": [0.5]})})
    assert {table: [part["n"].to_pylist() for part in parts] for table, parts in appends.tables.items()} == {
        "u": [[BIG]], "v": [[1]],
    }  # fmt: skip


def test_joining_many_chunks_keeps_the_rows_and_their_order() -> None:
    buffer = AppendBuffer()
    rows = [{"name": f"n{number % 3}", "value": number} for number in range(20)]
    for row in rows:
        chunk = pa.Table.from_pylist([row])
        buffer.add({"t": chunk.set_column(0, "name", chunk["name"].dictionary_encode())})
    buffer.join_chunks()
    (joined,) = buffer.tables["t"]
    assert joined["name"].num_chunks == 1
    assert joined.to_pylist() == rows
