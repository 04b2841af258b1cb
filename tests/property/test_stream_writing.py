"""Property tests for writing undeclared streams with arbitrary columns to the lake."""

import itertools
import math
import tempfile
from collections import Counter
from typing import Any

import pyarrow as pa
from hypothesis import given, settings
from hypothesis import strategies as st

import lake
from edgewater.protocol import wire
from edgewater.protocol.columns import (
    Column,
    boolean_column,
    float_column,
    integer_column,
    string_column,
    timestamp_column,
)
from edgewater.protocol.dedup import PartitionDedup
from stream_jobs.jobs.append_buffer import AppendBuffer
from stream_jobs.jobs.default_job import job
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.fakes.worker_fakes import ALL_MINE, epoch, records_of

MAKERS = {
    "float64": (float_column, st.floats(allow_nan=False)),
    "int64": (integer_column, st.integers(-(1 << 63), (1 << 63) - 1) | st.integers(-9, 9)),
    "bool": (boolean_column, st.booleans()),
    "string": (string_column, st.text(max_size=5).filter(lambda text: text.isprintable())),
    "timestamp": (timestamp_column, st.integers(-(1 << 60), 1 << 60)),
}
Rows = dict[str, list[Any]]


@st.composite
def batches(draw: Any) -> tuple[str, list[Column], Rows]:
    """A stream's name, the columns of a batch, and its values."""
    rows = draw(st.integers(1, 3))
    names = draw(st.lists(st.sampled_from(["a", "b", "B", "Device", "device", "x" * 128]), unique=True, max_size=3))
    values: Rows = {"ts": [0] * rows}
    columns = [timestamp_column("ts", values["ts"])]
    for name in names:
        make, kind = MAKERS[draw(st.sampled_from(sorted(MAKERS)))]
        values[name] = draw(st.lists(st.none() | kind, min_size=rows, max_size=rows))
        columns.append(make(name, values[name]))  # type: ignore[operator]
    return draw(st.sampled_from(["things", "Things", "_x", "a_partials"])), draw(st.permutations(columns)), values


@settings(max_examples=25)
@given(sent=st.lists(batches(), min_size=1, max_size=8), cuts=st.sets(st.integers(1, 7)))
def test_every_value_of_an_undeclared_stream_is_in_its_column_or_a_sibling_unless_a_name_is_invalid(
    sent: list[tuple[str, list[Column], Rows]], cuts: set[int]
) -> None:
    messages = [
        wire.encode_batch(
            wire.encode_columns(columns), device="pi", epoch=epoch(), seq=seq, rows=columns[0].rows, stream=stream
        )
        for seq, (stream, columns, _) in enumerate(sent, 1)
    ]
    records = records_of(0, messages)
    dedup = PartitionDedup(0, ALL_MINE)
    with tempfile.TemporaryDirectory() as directory, lake.open(directory, create=True) as here:
        edges = [0, *sorted(cut for cut in cuts if cut < len(records)), len(records)]
        for first, after in itertools.pairwise(edges):
            result = process_micro_batch(
                job, {0: dedup}, {0: records[first:after]}, PhaseTimer(), AppendBuffer(here.check)
            )
            here.commit(result.appends)
        snapshot = here.snapshot()
        found = _rows(snapshot.query("SELECT * FROM things").arrow()) if "things" in snapshot.tables else []
        letters = snapshot.query("SELECT seq, reason, job FROM dead_letters").arrow().to_pylist()
    written: dict[int, list[dict[str, Any]]] = {}
    for row in sorted(found, key=lambda row: (row["seq"], row["row"])):
        written.setdefault(row["seq"], []).append(row)
    refused = [letter["seq"] for letter in letters]
    assert sorted([*written, *refused]) == list(range(1, len(sent) + 1))
    assert all(letter["job"] == "readings" and letter["reason"] for letter in letters)
    for seq in refused:
        stream, _, values = sent[seq - 1]
        assert stream.lower() != "things" or {"Device", "device"} & {*values}
    for seq, rows in written.items():
        stream, _, values = sent[seq - 1]
        assert stream.lower() == "things"
        for index, row in enumerate(rows):
            for letter in "abx":
                stored = [value for name, value in row.items() if name.lower().startswith(letter)]
                expected = [column[index] for name, column in values.items() if name.lower().startswith(letter)]
                assert _count_values(stored) == _count_values(expected)


def _rows(table: pa.Table) -> list[dict[str, Any]]:
    """With times as microseconds: Python's own hold none before the year 1."""
    times = {field.name for field in table.schema if pa.types.is_timestamp(field.type)}
    return pa.table(
        {name: table[name].cast("int64") if name in times else table[name] for name in table.column_names}
    ).to_pylist()


def _count_values(values: list[Any]) -> Counter[tuple[Any, ...]]:
    """An integer equals its exact float, but a boolean is not a number, and zeros keep their sign."""
    return Counter(
        (value, isinstance(value, bool), isinstance(value, str) or math.copysign(1, value))
        for value in values
        if value is not None
    )
