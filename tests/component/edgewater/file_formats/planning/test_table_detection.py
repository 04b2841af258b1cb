"""Choosing a file's table, resuming within it, and refusing a file for its real cause."""

import json

import msgspec
import pytest

from edgewater import limits
from edgewater.errors import SettingsError, StopError
from edgewater.file_formats import FileOptions, Plan, Question, plan_file, read_batches
from edgewater.file_formats.reading import json_rows
from tests.support.data.file_shapes import SHAPES, Series
from tests.support.data.workbooks import write_workbook

ROWS = "2024-03-13 08:00,1,5,7\n2024-03-13 08:15,2,6,8\n"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "file"


def readings(batches):
    return sorted(
        (us, part.names[code], value)
        for batch in batches
        for part in batch.numbers
        for us, code, value in zip(part.ts_us, part.codes, part.values, strict=True)
    )


@pytest.mark.parametrize(
    ("shape", "options"),
    [
        ("first_of_two_tables", {"header_line": "1"}),
        ("column_for_each_time", {}),
        ("times_of_day_only", {"start": "2024-03-13", "timezone": "Europe/Berlin"}),
    ],
)
def test_reading_resumes_from_a_stored_plan_and_position(path, shape, options):
    series = Series(0)
    series.resample(series.step, 100)
    path.write_text(SHAPES[shape](series).text)
    plan = msgspec.json.decode(msgspec.json.encode(plan_file(path, FileOptions(**options))), type=Plan)
    batches, position = [], None
    while batch := next(read_batches(plan, path, position, size=7), None):
        batches.append(batch)
        position = batch.position
    assert len(batches) > 1
    assert position.row == plan.row_count
    assert not any(batch.rejected for batch in batches)
    assert readings(batches) == readings(read_batches(plan, path))


def test_ambiguous_date_appended_to_dates_without_an_order_is_rejected(path):
    text = "time,t\n11/11/2024 08:00,1\n11/11/2024 09:00,2\n"
    path.write_text(text)
    plan = plan_file(path)
    path.write_text(text + "11/12/2024 08:00,3\n")
    (batch,) = read_batches(plan, path)
    assert [value for _, _, value in readings([batch])] == [1, 2]
    assert "give --date-order" in batch.rejected[0].reason


@pytest.mark.parametrize(("header", "has_advice"), [("time,a,b", True), ("Station,12", False)])
def test_header_narrower_than_the_rows_mentions_decimal_commas_only_if_they_fit(path, header, has_advice):
    path.write_text(f"{header}\n{ROWS}")
    question = plan_file(path)
    assert isinstance(question, Question)
    assert ("decimal sign" in question.subject) == has_advice
    assert [answer.option for answer in question.answers] == ["--header-line 1", "--header-line 0"]


def test_header_line_overrides_the_detected_header(path):
    path.write_text(f"Title\nstamp,a,b,c\ndate,north,south,west\n{ROWS}")
    assert plan_file(path).header[1] == "north"
    assert plan_file(path, FileOptions(header_line="2")).header[1] == "a"
    with pytest.raises(SettingsError, match="give a line number"):
        plan_file(path, FileOptions(header_line="two"))


def test_sheet_without_times_is_not_offered(tmp_path):
    pytest.importorskip("python_calamine")
    rows = [["time", "t"], ["2024-03-13 08:00", 1], ["2024-03-13 08:15", 2]]
    write_workbook(tmp_path / "a.xlsx", Info=[["Serial", 123], ["Height", 4]], Data=rows)
    plan = plan_file(tmp_path / "a.xlsx")
    assert plan.table.member == "Data"
    assert any("--sheet" in note for note in plan.notes)


def test_json_value_above_the_limit_is_refused_but_json_lines_are_not(path, monkeypatch):
    monkeypatch.setattr(json_rows, "JSON_VALUE_MAX", limits.MIB)
    records = [{"time": 1710316800 + second, "t": 1, "note": "x" * 50_000} for second in range(25)]
    path.write_text(json.dumps({"data": records}))
    with pytest.raises(StopError, match=r"JSON value of more than 1 MiB.*jq"):
        plan_file(path)
    path.write_text("\n".join(['{"time": 1710316799,', *map(json.dumps, records)]))
    assert plan_file(path, numbers_only=True).row_count == 26


@pytest.mark.parametrize(
    ("text", "options", "reason"),
    [
        ('{"data": [{"time": 1710316800, "t": 1}, {"ti', {}, "not valid JSON: Unterminated string"),
        ('<?xml version="1.0"?>\n<feed/>', {}, "is XML"),
        ("a,b\nsoon,1\nlater,2\n", {"time": ("a",)}, "line 2: time: 'soon' is not a time"),
    ],
)
def test_refusal_names_its_cause(path, text, options, reason):
    path.write_text(text)
    with pytest.raises(StopError, match=reason):
        plan_file(path, FileOptions(**options))
