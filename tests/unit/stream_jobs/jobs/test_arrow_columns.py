"""Tests for converting batches from the wire format to one Arrow table."""

from array import array

import pyarrow as pa
import pytest
from msgspec.structs import replace

from edgewater.errors import DecodeError, RejectError
from edgewater.protocol import wire
from edgewater.protocol.columns import (
    Column,
    boolean_column,
    dictionary_column,
    float_column,
    integer_column,
    string_column,
    timestamp_column,
)
from stream_jobs.jobs.arrow_columns import (
    DecodedBatch,
    StreamColumns,
    build_arrow_table,
    check_stream_columns,
    match_declared_columns,
)
from tests.support.fakes.worker_fakes import NOW_US, epoch

EVERYTHING: StreamColumns = {
    "at": "timestamp",
    "f": "float64",
    "i": "int64",
    "b": "bool",
    "s": "string",
    "d": "dictionary",
}


def batch(columns: list[Column], seq: int = 1, device: str = "pi", **fields: object) -> DecodedBatch:
    """Build a batch as it would be decoded from the wire."""
    message = wire.encode_batch(
        wire.encode_columns(columns),
        device=device,
        epoch=epoch(),
        seq=seq,
        rows=columns[0].rows,
        stream="s",
        **fields,  # type: ignore[arg-type]
    )
    header, body = wire.decode_header(message)
    return DecodedBatch(header, wire.decode_columns(header, body), NOW_US)


def text_table(*parts: Column, kind: str = "dictionary") -> list[str | None]:
    """Convert one string column of several batches, and return its Python values."""
    table = build_arrow_table([batch([part], seq) for seq, part in enumerate(parts, 1)], {"d": kind})
    table.validate(full=True)
    found: list[str | None] = table["d"].to_pylist()
    return found


def test_every_wire_type_converts_to_its_arrow_type_with_and_without_nulls() -> None:
    first = [
        timestamp_column("at", [1, None, 3]),
        float_column("f", [0.5, float("inf"), None]),
        integer_column("i", [None, 2**63 - 1, -(2**63)]),
        boolean_column("b", [True, None, False]),
        string_column("s", ["ä", None, ""]),
        string_column("d", ["x", "x", None]),
    ]
    second = [
        timestamp_column("at", [5]),
        float_column("f", [1.0]),
        integer_column("i", [7]),
        boolean_column("b", [True]),
        string_column("s", ["y"]),
        string_column("d", ["x"]),
    ]
    table = build_arrow_table([batch(first), batch(second, 2)], EVERYTHING)
    table.validate(full=True)
    assert table["at"].type == pa.timestamp("us", tz="UTC")
    assert table["at"].cast(pa.int64()).to_pylist() == [1, None, 3, 5]
    assert table["f"].to_pylist() == [0.5, float("inf"), None, 1.0]
    assert table["i"].to_pylist() == [None, 2**63 - 1, -(2**63), 7]
    assert table["b"].to_pylist() == [True, None, False, True]
    assert table["s"].to_pylist() == ["ä", None, "", "y"]
    assert table["d"].to_pylist() == ["x", "x", None, "x"]
    assert table["s"].type == pa.string()
    assert table["d"].type == pa.dictionary(pa.int32(), pa.string())


def test_provenance_columns_identify_the_origin_of_each_row() -> None:
    one = batch(
        [float_column("f", [1.0, 2.0])],
        function="host",
        function_version=bytes(range(8)),
        trace=bytes(range(24)),
    )
    other = batch([float_column("f", [3.0])], 2, "pi-2")
    rows = build_arrow_table([one, other], {"f": "float64"}).to_pylist()
    assert [(r["device"], r["epoch"], r["seq"], r["row"]) for r in rows] == [
        ("pi", epoch(), 1, 0),
        ("pi", epoch(), 1, 1),
        ("pi-2", epoch(), 2, 0),
    ]
    assert [r["function"] for r in rows] == ["host", "host", None]
    assert [r["function_version"] for r in rows] == ["0001020304050607", "0001020304050607", None]
    assert [r["trace"] for r in rows] == [
        "000102030405060708090a0b0c0d0e0f-1011121314151617",
        "000102030405060708090a0b0c0d0e0f-1011121314151617",
        None,
    ]
    assert {r["received_at"].timestamp() for r in rows} == {NOW_US / 1e6}


def test_dictionaries_with_different_entries_and_widths_are_merged() -> None:
    assert text_table(
        dictionary_column("d", array("B", [0, 1, 0]), ("a", "b")),
        dictionary_column("d", array("B", [0, 1]), ("a", "b")),
        dictionary_column("d", array("h", [1, 0]), ("a", "b")),
        dictionary_column("d", array("i", [0, 1, 2]), ("b", "c", "b")),
        dictionary_column("d", [None, 0], ("z",)),
        string_column("d", ["plain", "q", None]),
    ) == ["a", "b", "a", "a", "b", "b", "a", "b", "c", "b", None, "z", "plain", "q", None]


def test_string_column_accepts_both_encodings() -> None:
    assert text_table(string_column("d", ["x", "x", "x"]), string_column("d", ["1", "2"]), kind="string") == [
        "x",
        "x",
        "x",
        "1",
        "2",
    ]


def test_dictionary_column_keeps_its_type_when_sent_as_plain_strings() -> None:
    table = build_arrow_table([batch([string_column("d", ["x", "y"])])], {"d": "dictionary"})
    assert table["d"].type == pa.dictionary(pa.int32(), pa.string())


@pytest.mark.parametrize(
    "bad",
    [
        Column("d", "dictionary", 2, None, (bytes([0, 2]),), ("a", "b"), 1),
        Column("d", "dictionary", 2, None, (bytes([0, 7]),), (), 1),
        Column("d", "dictionary", 2, None, ((-1).to_bytes(2, "little", signed=True) * 2,), ("a", "b"), 2),
        Column("d", "dictionary", 2, b"\x03", (bytes([0, 9]),), ("b", "a"), 1),
        Column("d", "string", 2, None, (array("i", [0, 5, 9]).tobytes(), b"xx")),
        Column("d", "string", 2, None, (array("i", [0, -1, 2]).tobytes(), b"xx")),
        Column("d", "string", 2, None, (array("i", [1, 0, 2]).tobytes(), b"xx")),
        Column("d", "string", 1, None, (array("i", [0, 2]).tobytes(), b"\xff\xfe")),
    ],
)
@pytest.mark.parametrize("kind", ["string", "dictionary"])
def test_invalid_codes_offsets_and_utf8_raise_decode_error(bad: Column, kind: str) -> None:
    good = dictionary_column("d", array("B", [0, 1]), ("b", "a"))
    for parts in ([bad], [good, bad], [bad, good]):
        batches = [replace(batch([good], seq), columns=[part]) for seq, part in enumerate(parts, 1)]
        with pytest.raises(DecodeError, match="column 'd'"):
            build_arrow_table(batches, {"d": kind})


def test_declared_columns_are_reordered_and_mismatches_raise_decode_error() -> None:
    columns = [float_column("b", [1.0]), integer_column("a", [1])]
    assert [column.name for column in match_declared_columns(columns, {"a": "int64", "b": "float64"})] == ["a", "b"]
    with pytest.raises(DecodeError, match="'a', 'b'"):
        match_declared_columns(columns, {"a": "int64"})
    with pytest.raises(DecodeError, match="'a' has type int64, the stream's is float64"):
        match_declared_columns(columns, {"a": "float64", "b": "float64"})


@pytest.mark.parametrize(
    ("columns", "text"),
    [({"device": "string"}, "has a column device"), ({}, "no columns"), ({"a": "float"}, "use one of timestamp")],
)
def test_stream_with_reserved_unknown_or_no_columns_is_rejected(columns: StreamColumns, text: str) -> None:
    with pytest.raises(RejectError, match=text):
        check_stream_columns("s", columns)


def test_codes_of_null_rows_are_zero_because_arrow_looks_them_up_when_it_merges_dictionaries() -> None:
    sent = Column("d", "dictionary", 2, b"\1", (array("i", [0, 2**31 - 1]).tobytes(),), ("x",), 4)
    table = build_arrow_table([batch([sent]), batch([sent], 2, function="f")], {"d": "dictionary"})
    for name, values in {"d": ["x", None, "x", None], "function": [None, None, "f", "f"]}.items():
        assert table[name].to_pylist() == values
        assert table[name].chunk(0).indices.buffers()[1].to_pybytes()[:16] == bytes(16)
