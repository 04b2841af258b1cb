"""Tests of the output formats of a query result."""

import csv
import io
import json
import math
import os
from collections.abc import Callable
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from edgewater.errors import RejectError
from edgewater.text.tables import escape_text
from lake.output.output_formats import write_csv, write_parquet
from lake.query.result import Result

UTC_US = pa.timestamp("us", tz="UTC")


def _result() -> Result:
    return Result(
        pa.table(
            {
                "ts": pa.array([0, 1 << 62, None], pa.int64()).cast(UTC_US),
                "n": pa.array([1 << 60, None, -3], pa.int64()),
                "x": pa.array([1.5, math.nan, -math.inf]),
                "s": ["plain", 'a,"b"\nc', "\x1b[2Jwiped"],
                "b": pa.array([b"\x00\xff", None, b""]),
                "l": pa.array([[1.0, math.inf], None, []]),
            }
        )
    )


def test_json_represents_every_value() -> None:
    rows = [json.loads(line) for line in _result().json().splitlines()]
    assert rows[0] == {
        "ts": "1970-01-01 00:00:00.000000Z", "n": 1 << 60, "x": 1.5, "s": "plain", "b": "00ff", "l": [1.0, "Infinity"],
    }  # fmt: skip
    assert (rows[1]["n"], rows[1]["x"], rows[2]["x"]) == (None, "NaN", "-Infinity")
    assert rows[1]["ts"].endswith("Z")
    assert "\x1b" not in _result().json()


def test_csv_round_trips() -> None:
    rows = list(csv.DictReader(io.StringIO(_result().csv())))
    assert [row["s"] for row in rows] == ["plain", 'a,"b"\nc', "\x1b[2Jwiped"]
    assert rows[0]["ts"] == "1970-01-01 00:00:00.000000Z"
    assert (rows[0]["b"], rows[1]["n"], rows[0]["l"]) == ("00ff", "", '[1.0, "Infinity"]')


def test_render_escapes_control_characters_and_aligns_columns() -> None:
    text = _result().render(cell_characters_max=30)
    assert "\x1b" not in text
    assert "\\x1b[2Jwiped" in text
    lines = text.splitlines()
    assert len(lines) == 6
    assert set(lines[1]) == {"-", " "}
    assert lines[-1] == "(… is cut; --format csv or json gives all)"


def test_render_fits_the_width_by_truncating_only_text() -> None:
    table = pa.table({"name": ["a" * 40], "epoch": [1 << 60], "reason": ["b" * 40], "last": [1]})
    text = Result(table).render(width=60, ellipsis="~")
    assert text.splitlines() == [
        "name                            epoch  reason           last",
        "----------------  -------------------  ---------------  ----",
        f"{'a' * 15}~  1152921504606846976  {'b' * 14}~     1",
        "(~ is cut; --format csv or json gives all)",
    ]
    lines = Result(table).render(width=40).splitlines()
    assert max(map(len, lines[:3])) <= 40
    assert lines[-1] == "(no room for last; --format csv or json gives all)"
    assert "a" * 40 in Result(table).render(width=60, whole=["name"])
    assert Result(table).render(width=1).splitlines()[0] == "…"
    assert len(Result(table).render(width=500).splitlines()) == 3


def test_render_counts_wide_characters_as_two_columns() -> None:
    lines = Result(pa.table({"s": ["你好", "ab"], "n": [1, 2]})).render().splitlines()
    assert [lines[2], lines[3]] == ["你好  1", "ab    2"]


def test_render_reports_omitted_rows() -> None:
    text = Result(pa.table({"n": list(range(100))})).render(rows_max=10)
    assert len(text.splitlines()) == 13
    assert "(10 of 100 rows; --format csv or json gives all" in text


def test_render_reports_a_given_total() -> None:
    text = Result(pa.table({"n": [1, 2]})).render(2, total="more than 1,000,000", hint="--json")
    assert text.splitlines()[-1] == "(2 of more than 1,000,000 rows; --json, LIMIT and WHERE choose)"
    assert Result(pa.table({})).render() == "(no columns)"


def test_spreadsheet_csv_escapes_formulas_but_not_numbers() -> None:
    given = {
        "=1+1": "'=1+1", "+a": "'+a", "-a": "'-a", "@x": "'@x", "\tx": "'\tx", "\rx": "'\rx", "\nx": "'\nx", "-": "'-",
        "\uff1d1": "'\uff1d1", "-5+cmd|' /C calc'!A0": "'-5+cmd|' /C calc'!A0", "-5\n": "'-5\n",
        "-5": "-5", "+4.5e-3": "+4.5e-3", "plain": "plain", "": "",
    }  # fmt: skip
    table = pa.table({'=na"me': list(given), "n": [-1.5] * len(given)})
    output = io.StringIO()
    write_csv(table.schema, table.to_batches(), output, spreadsheet=True)
    rows = list(csv.reader(io.StringIO(output.getvalue(), newline="")))
    assert rows[0] == ["'=na\"me", "n"]
    assert [row[0] for row in rows[1:]] == list(given.values())
    assert {row[1] for row in rows[1:]} == {"-1.5"}
    exact = list(csv.reader(io.StringIO(Result(table).csv(), newline="")))
    assert [row[0] for row in exact] == ['=na"me', *given]


@pytest.mark.parametrize(
    ("interval", "text"),
    [
        ((0, 11, 57_900_000_000_000), "11 d 16 h"),
        ((0, 0, 466_409_564_000), "7 min 46 s"),
        ((0, 0, 7_764_000_000), "7.76 s"),
        ((0, 0, 0), "0 s"),
        ((0, 1, 0), "1 d"),
        ((0, -2, 0), "-2 d"),
        ((15, 2, 0), "1 y 3 mon"),
        ((1, -1, 0), "1 mon -1 d"),
    ],
)
def test_interval_is_rendered_in_its_two_largest_units(interval: tuple[int, int, int], text: str) -> None:
    table = pa.table({"ago": pa.array([interval, None], pa.month_day_nano_interval())})
    assert Result(table).render().splitlines()[2].strip() == text


def test_dictionaries_and_rare_types_work_in_every_text_format() -> None:
    table = pa.table(
        {
            "d": pa.array(["x", None]).dictionary_encode(),
            "c": pa.array([Decimal(1), None], pa.decimal128(10, 2)),
            "t": pa.array([1, None], pa.time64("us")),
            "i": pa.array([(1, 2, 3), None], pa.month_day_nano_interval()),
            "s": pa.array([{"a": [b"x"]}, None], pa.struct({"a": pa.list_(pa.binary())})),
        }
    )
    assert list(csv.reader(io.StringIO(Result(table).csv())))[1] == [
        "x", "1.00", "00:00:00.000001", "[1, 2, 3]", '{"a": ["78"]}',
    ]  # fmt: skip
    assert json.loads(Result(table).json().splitlines()[0]) == {
        "d": "x", "c": "1.00", "t": "00:00:00.000001", "i": [1, 2, 3], "s": {"a": ["78"]},
    }  # fmt: skip
    assert len(Result(table).render().split("\n")) == 4


def test_parquet_is_written_to_a_pipe_and_rejects_unsupported_types() -> None:
    table = _result().arrow()
    read, write = os.pipe()
    with open(write, "wb") as output:
        write_parquet(table.schema, table.to_batches(), output)
    with open(read, "rb") as pipe:
        assert pq.read_table(io.BytesIO(pipe.read())).drop_columns("x").equals(table.drop_columns("x"))
    odd = pa.table({"i": pa.array([(1, 2, 3)], pa.month_day_nano_interval())})
    with pytest.raises(RejectError, match="Parquet cannot store a column of the result"):
        write_parquet(odd.schema, odd.to_batches(), io.BytesIO())


@pytest.mark.parametrize("kind", [UTC_US, pa.timestamp("us"), pa.timestamp("ms", tz="UTC"), pa.timestamp("ns")])
def test_timestamps_are_formatted_alike_for_few_and_many_rows(kind: pa.DataType) -> None:
    numbers = [0, 1, -1, None, 1_790_000_000_123_456]
    if kind.unit == "us":
        numbers += [-62_135_596_800_000_000, 253_402_300_799_999_999]
    few = pa.table({"t": pa.array(numbers, pa.int64()).cast(kind)})
    many = pa.concat_tables([few] * 1000)
    assert Result(few).csv().splitlines() == Result(many).csv().splitlines()[: len(numbers) + 1]


def test_dicts_clamps_timestamps_to_the_datetime_range() -> None:
    rows = _result().dicts()
    assert [row["n"] for row in rows] == [1 << 60, None, -3]
    assert [row["ts"] and row["ts"].year for row in rows] == [1970, 9999, None]


def test_empty_result_keeps_its_headers() -> None:
    result = Result(pa.table({"n": pa.array([], pa.int64())}))
    assert result.render().splitlines() == ["n", "-", "(no rows)"]
    assert result.csv() == '"n"\n'
    assert result.json() == ""
    assert len(result) == 0


def test_result_implements_the_arrow_stream_interface() -> None:
    again = pa.table(_result())
    assert again.drop_columns("x").equals(_result().arrow().drop_columns("x"))
    assert _result().columns == ["ts", "n", "x", "s", "b", "l"]


def test_escaping_changes_only_unprintable_characters() -> None:
    assert escape_text("grüß 你好") == "grüß 你好"
    assert escape_text("a\nb\x9b\u202e") == "a\\nb\\x9b\\u202e"


@pytest.mark.parametrize(("ask", "package"), [(Result.df, "pandas"), (Result.pl, "polars")])
def test_missing_data_frame_package_raises_with_the_install_command(
    ask: Callable[[Result], object], package: str, monkeypatch: pytest.MonkeyPatch
) -> None:

    def absent(name: str) -> object:
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)

    monkeypatch.setattr("lake.query.result.import_module", absent)
    with pytest.raises(ModuleNotFoundError, match=f"pip install {package}$"):
        ask(Result(pa.table({"n": [1]})))
