"""Reading a table file with pyarrow must give the same results as reading it without."""

import csv
import functools
import io
import random
import sys
from array import array
from datetime import UTC, timedelta
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, Plan, plan_file, read_batches
from edgewater.file_formats.planning import column_profile, planner
from edgewater.file_formats.planning.table_detection import detect_table
from edgewater.file_formats.reading import arrow_cells, csv_rows
from edgewater.file_formats.reading.arrow_cells import ArrowCells, split_with_arrow
from edgewater.file_formats.reading.blocks import blocks
from edgewater.file_formats.reading.compression import FileType
from tests.component.model_checks.test_table_files_columns import FORMS, ODD_CELLS, ODD_LINES, START, told
from tests.support.cases import extended_except

TIMES = (*FORMS, "%Y-%m-%d %H:%M", "%Y-%m-%d;%H:%M", "seconds", "nanoseconds")
CELLS = (*ODD_CELLS, "9007199254740993", "inf", "0x10", "1_0", "+1", "-999.0", "0.250", "\udcff", "\u22121", "é")
VALUES = (
    lambda draw: f"{draw.uniform(-2000, 2000):.2f}",
    lambda draw: f"{draw.uniform(0.9, 300):.3f}",
    lambda draw: repr(draw.gauss(0, 1)),
    lambda draw: draw.choice(("", "", "7", "-0", "21.5")),
    lambda draw: draw.choice(("-999", "-9999", "-150", "3", "4")),
    lambda draw: draw.choice(("-999", "-999.0", "NA", " - ", "3.5", "4", "5")),
    lambda draw: draw.choice(("on", "off", "Störung")),
)


@pytest.fixture(autouse=True)
def _arrow_from_the_first_line(monkeypatch):
    monkeypatch.setattr(arrow_cells, "CELLS_BEFORE_ARROW", 0)
    monkeypatch.setattr(arrow_cells, "ROWS_MIN", 1)


def write_table(draw):
    """Return a table with a few odd cells and lines, and the name of its device column, if it has one."""
    form, end = draw.choice(TIMES), draw.choice(("\n", "\n", "\r\n", "\r"))
    delimiter, quote = ";" if ";" in form else draw.choice(",;\t|"), draw.choice(("", "", '"'))
    devices = draw.choice(((), (), ("a", " b", "b2")))
    values = draw.sample(VALUES, 3)
    step = timedelta(seconds=draw.choice((1, 60, 900) if "%S" in form or "%" not in form else (60, 900)))
    rows = [[*(["date", "clock"] if ";" in form else ["time"]), "x", "y", "z", *(["device"] if devices else [])]]
    for index in range(240):
        time = START + index * step
        seconds = int(time.replace(tzinfo=UTC).timestamp())
        text = {"seconds": f"{seconds}", "nanoseconds": f"{seconds}000000999"}.get(form) or time.strftime(form)
        cells = [value(draw).replace(".", "," if delimiter == ";" else ".") for value in values]
        rows.append([*text.split(";"), *cells, *([draw.choice(devices)] if devices else [])])
    for _ in range(draw.choice((0, 1, 3))):
        row = draw.choice(rows[20:])
        row[draw.randrange(len(row))] = draw.choice(CELLS)
    lines = [delimiter.join(quote + cell + quote for cell in row) for row in rows]
    if draw.random() < 0.3:
        lines.insert(draw.randrange(20, len(lines)), draw.choice(ODD_LINES).replace(",", delimiter))
    return (end.join(lines) + draw.choice((end, ""))).encode(errors="surrogateescape"), "device" if devices else ""


def read_everything(path, options):
    """Return the profile of each column too, since few of its counts reach the plan. `repr` tells 0.0 from -0.0."""
    try:
        profile = column_profile.profile_file(path, detect_table(path, options)[0], lambda *_: None)
    except StopError as error:
        return str(error)
    return profile.columns, [[*column.shapes] for column in profile.columns], profile.dates, repr(told(path, options))


@pytest.mark.parametrize("round_", extended_except(range(40), *range(12)))
def test_plans_batches_rejected_lines_and_positions_are_the_same_without_pyarrow(tmp_path, monkeypatch, seed, round_):
    draw = random.Random(f"{seed} {round_}")
    path = tmp_path / "file"
    data, device_column = write_table(draw)
    path.write_bytes(data)
    zone = draw.choice(("", "Europe/Berlin"))
    options = FileOptions(
        timezone=zone, date_order="mdy" * (b"/" in data), device_column=device_column, encoding="utf-8"
    )
    small = functools.partial(blocks, size=50)
    monkeypatch.setattr(column_profile, "blocks", small)
    monkeypatch.setattr(planner, "blocks", small)
    with_arrow = read_everything(path, options)
    monkeypatch.setattr(arrow_cells, "_import_arrow", lambda: None)
    assert with_arrow == read_everything(path, options)


@settings(max_examples=150)
@given(st.lists(st.sampled_from(["a", "é", ",", ",", '"', '"a"', "\n", "\r", "\0", "\ufeff"]), min_size=1, max_size=12))
def test_splitting_matches_the_csv_module_or_falls_back(parts):
    lines = list(io.StringIO("".join(parts), newline=""))
    found = split_with_arrow("".join(lines), len(lines), ",", '"', 2, 1)
    if found is not None:
        assert list(zip(*found, strict=True)) == list(map(tuple, csv.reader(lines, strict=True)))


@pytest.mark.parametrize(
    "lines", [["a,b\n", "\n", "c,d\n"], ["\ufeffa,b\n"], ['",b\n', '"a"",b\n'], ["a," + "b" * 200_000]]
)
def test_lines_that_pyarrow_would_read_differently_are_left_to_the_csv_module(lines):
    assert split_with_arrow("".join(lines), len(lines), ",", '"', 2, 1) is None


@given(st.lists(st.integers(-(2**62), 2**62) | st.integers(-20, 20), min_size=1), st.integers(0, 7))
def test_range_and_remainders_of_an_array_match_python(values, limit):
    numbers = array("q", values)
    assert arrow_cells.integer_range(numbers) == (min(values), max(values))
    expected = [at for at, value in enumerate(values) if value % 7 < limit]
    assert list(arrow_cells.find_small_remainders(numbers, 7, limit)) == expected


def test_chunks_cut_from_the_text_equal_those_made_from_single_lines(tmp_path, monkeypatch, seed):
    draw, path, dialect = random.Random(seed), tmp_path / "file", csv_rows.Dialect(",")
    monkeypatch.setattr(csv_rows, "limits", SimpleNamespace(MIB=50))

    def listed(chunks):
        return [chunk._replace(columns=chunk.columns and [*map(list, chunk.columns)]) for chunk in chunks]

    for _ in range(150):
        end = draw.choice(("\n", "\r\n"))
        parts = [f"{at},{'é' * draw.choice((0, 1, 30))}{end}" for at in range(draw.randrange(30))]
        odd = draw.choice(("", end, "a,b\r", f"a,b\r{end}{end}", f"a,b\rc,d{end}{end}", f'"a{end}b",c{end}', "a,b"))
        parts.insert(draw.randint(0, len(parts)), odd)
        path.write_bytes("".join(parts).encode())
        skipped, size = draw.choice((0, 1, 12)), draw.randint(1, 6)
        lines = list(io.StringIO("".join(parts), newline=""))[skipped:]
        found = csv_rows.text_chunks(path, FileType("text"), "utf-8", dialect, skipped, size, 2)
        assert listed(found) == listed(csv_rows.csv_chunks(iter(lines), dialect, skipped + 1, size, 2))


def write_clean_file(path):
    cells = [*(f"{number},5" for number in range(58)), "NA", "-9999"]
    path.write_text("time;a\n" + "".join(f'"2024-10-26 20:00:{at:02}";{cell}\r\n' for at, cell in enumerate(cells)))
    return path


def test_reading_a_clean_file_creates_no_string_for_each_cell(tmp_path, monkeypatch):
    path = write_clean_file(tmp_path / "file")
    plan = plan_file(path)
    monkeypatch.setattr(ArrowCells, "__iter__", None)
    monkeypatch.setattr(ArrowCells, "__getitem__", None)
    assert isinstance(next(blocks(path, plan.table, planner.FilePosition())).columns[0], ArrowCells)
    assert [sum(batch.numbers[0].values) for batch in read_batches(plan, path)] == [1682]


def test_file_is_read_if_pyarrow_is_not_installed(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow.compute", None)
    monkeypatch.setattr(arrow_cells, "_import_arrow", arrow_cells._import_arrow.__wrapped__)
    plan = plan_file(write_clean_file(tmp_path / "file"))
    assert isinstance(plan, Plan)
    assert plan.row_count == 60
