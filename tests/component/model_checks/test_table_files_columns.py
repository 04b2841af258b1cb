"""Reading a table file by columns must give the same results as reading it by rows."""

import csv
import functools
import io
import random
from datetime import datetime, timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, Plan, Question, plan_file
from edgewater.file_formats.plan import FilePosition, TableFormat, TimePlan
from edgewater.file_formats.planning import column_profile, planner
from edgewater.file_formats.reading import csv_rows, reader
from edgewater.file_formats.reading.blocks import blocks
from edgewater.file_formats.reading.csv_fast_path import columns_of
from edgewater.file_formats.reading.reader import read_batches
from edgewater.file_formats.reading.text_times import TextTimeParser
from edgewater.file_formats.reading.timestamp_parser import TimestampParser
from tests.support.cases import extended_except

START = datetime(2024, 10, 26, 20, 15)  # noqa: DTZ001 - the files say no zone
FORMS = ("%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M:%S.%fZ", "%d.%m.%Y;%H:%M:%S", "%m/%d/%Y %H:%M", "%Y-%m-%dT%H:%M:%S+02:00")
ODD_CELLS = (
    "",
    " ",
    "-",
    '"',
    '""',
    "1,5",
    "1e300",
    "nan",
    "x",
    "#",
    "\0",
    "-999",
    " 7",
    "1.250",
    "٣",
    "\x1f",
    "12 °C",
)
ODD_LINES = (
    "", "# remark", "time,a,b", "2024-10-27 02:00:00", "1,2,3,4,5,6", '"2024-10-27', '"a\nb",1,2', "a\rb,1,2", "\0",
    "2024-10-27 24:00:00,1,2", "2024-10-27 02:30:00,1,2,", "x,1,2", ",,", "2024-13-27 02:30:00,1,2",
)  # fmt: skip


def written(draw):
    """A clean table, nearly clean, or clean but for one line."""
    form, end = draw.choice(FORMS), draw.choice(("\n", "\n", "\r\n", "\r"))
    delimiter = ";" if ";" in form else draw.choice(",;\t")
    quoting = draw.choice((csv.QUOTE_MINIMAL, csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC))
    text = io.StringIO()
    writer = csv.writer(text, delimiter=delimiter, quoting=quoting, lineterminator="\n")
    writer.writerow(["date", "clock", "a", "b"] if ";" in form else ["time", "a", "b"])
    odd, sign = draw.choice((0, 0, 0.005)), "," if delimiter == ";" else "."
    step = timedelta(seconds=draw.choice((1, 60, 900, 3600)))
    for at in range(300):
        cells = [str(round(draw.uniform(-20, 2000), 2)).replace(".", sign), at]
        if draw.random() < odd:
            cells[draw.randrange(2)] = draw.choice(ODD_CELLS)
        writer.writerow([*(START + at * step).strftime(form).split(";"), *cells])
    lines = text.getvalue().split("\n")
    if draw.random() < 0.2:
        lines = [lines[0], *reversed(lines[1:-1]), ""]
    if not odd and draw.random() < 0.2:
        lines.insert(-1, "printed by hand")
    elif not odd and draw.random() < 0.7:
        lines.insert(draw.randrange(1, len(lines)), draw.choice(ODD_LINES).replace(",", delimiter))
    return end.join(lines).encode()


def told(path, options):
    """Everything that a file says: its plan or question, and each batch, also behind a position."""
    try:
        plan = plan_file(path, options)
    except StopError as error:
        return str(error)
    if isinstance(plan, Question):
        return plan
    found = list(read_batches(plan, path, FilePosition(), size=40))
    return (
        plan,
        found,
        list(read_batches(plan, path, found[len(found) // 2].position, size=70)),
        list(read_batches(plan, path)),
    )


@pytest.mark.parametrize("round_", extended_except(range(20), *range(10)))
def test_columnar_and_row_reading_agree_on_irregular_files(tmp_path, monkeypatch, seed, round_):
    draw = random.Random(f"{seed} {round_}")
    path = tmp_path / "file"
    path.write_bytes(written(draw))
    options = FileOptions(timezone=draw.choice(("", "Europe/Berlin")), date_order=draw.choice(("", "mdy")))
    small = functools.partial(blocks, size=draw.choice((50, 1000)))
    monkeypatch.setattr(column_profile, "blocks", small)
    monkeypatch.setattr(planner, "blocks", small)
    in_columns = told(path, options)

    def no_time(*_, **__):
        raise ValueError

    monkeypatch.setattr(csv_rows, "columns_of", lambda *_: None)
    monkeypatch.setattr(TextTimeParser, "_parse_by_minute", no_time)
    monkeypatch.setattr(planner._EarlyTimestampScan, "add", lambda *_: None)
    monkeypatch.setattr(reader, "_plain_numbers", lambda *_: None)
    assert in_columns == told(path, options)


def test_clean_file_never_falls_back_to_row_reading(tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_text("time,a\n" + "".join(f'"2024-10-26 20:{at:02}:00",{at}\r\n' for at in range(60)))
    plan = plan_file(path)
    assert isinstance(plan, Plan)
    monkeypatch.setattr(csv_rows, "_csv_chunk", None)
    assert [batch.rows for batch in read_batches(plan, path)] == [60]


def test_later_rows_decide_the_time_format_when_first_rows_have_only_dates(tmp_path, monkeypatch):
    path = tmp_path / "file"
    clocks = ["", "", "", "08:00", "09:00"]
    path.write_text("date,time,a\n" + "".join(f"2024-03-13,{clock},{at}\n" for at, clock in enumerate(clocks)))
    options = FileOptions(accept=("left-out",))
    plan = plan_file(path, options)
    assert plan.last_us % 86_400_000_000 == 9 * 3_600_000_000
    monkeypatch.setattr(column_profile, "blocks", functools.partial(blocks, size=2))
    assert plan_file(path, options) == plan


@settings(max_examples=400)
@given(st.text('a1,"\n\r\0 ', max_size=40), st.integers(1, 4))
def test_column_splitting_matches_the_csv_module_or_falls_back(text, width):
    lines = list(io.StringIO(text, newline=""))
    found = columns_of(lines, ",", '"', width) if lines else None
    if found is not None:
        assert list(zip(*found, strict=True)) == list(map(tuple, csv.reader(lines, strict=True)))


def clocks():
    """Times of day in many spellings, some of them none."""
    parts = (
        ("8", "08", "24", "25"),
        (":00", ":59", ":60", ""),
        (":07", ":60", "", "-09:00"),
        ("", ".5", ",25", ".1234567"),
    )
    zones = ("", "", "Z", " UTC", "+02:00", "-0330", "+16:00", " PM", "x")
    return st.tuples(*map(st.sampled_from, parts), st.sampled_from(zones)).map("".join)


@settings(max_examples=200)
@given(st.lists(clocks(), min_size=1, max_size=3), st.sampled_from(" T"), st.booleans())
def test_parsing_a_column_of_mixed_times_matches_parsing_each_value(found, mark, two):
    columns = [["2024-03-13"] * len(found), found] if two else [[f"2024-03-13{mark}{clock}" for clock in found]]
    times = TimestampParser(TimePlan(indexes=(0,)))
    assert times.parse(columns) == times._parse_each_row(columns, None)


def test_only_line_feeds_and_carriage_returns_end_a_line():
    for mark in [character for character in map(chr, range(0x3000)) if len(f"a{character}b".splitlines()) > 1]:
        assert len([*csv_rows._split_lines(f"a{mark}b\r\n")]) == 1 + (mark in "\r\n")


def test_blocks_of_a_very_wide_file_have_fewer_rows(tmp_path):
    (tmp_path / "file").write_text(("," * 1999 + "\n") * 1001)
    table = TableFormat(format="csv", header=("",) * 2000)
    assert len(next(blocks(tmp_path / "file", table, FilePosition())).lines) == 1000
