"""The checks of a plan, tested on invented files in the shapes of real exports."""

import json
from datetime import datetime, timedelta

import msgspec
import pytest

from edgewater.errors import SettingsError, StopError
from edgewater.file_formats import FileOptions, Plan, Question, plan_file, read_batches
from edgewater.file_formats.planning import answer_trials, column_profile
from edgewater.file_formats.planning.ambiguity import Answer, apply_answer
from edgewater.file_formats.planning.checks import census, row_sample
from edgewater.file_formats.planning.columns import AmbiguousFileError
from edgewater.file_formats.planning.plan_description import describe_assumptions, format_timestamp
from edgewater.file_formats.reading.blocks import blocks


def times(count, minutes=15, start="2024-03-13", pattern="%Y-%m-%d %H:%M:%S"):
    """Return evenly spaced times."""
    return [(datetime.fromisoformat(start) + timedelta(minutes=minutes * at)).strftime(pattern) for at in range(count)]


def table(header, rows):
    """Return CSV in which each # stands for another measurement between 10 and 30."""
    parts = "".join(",".join(map(str, row)) + "\n" for row in rows).split("#")
    return (
        header
        + "\n"
        + "".join(f"{part}{10 + at * 37 % 199 / 10:.1f}" for at, part in enumerate(parts[:-1]))
        + parts[-1]
    )


def column(header, stamps):
    """Return CSV with one measurement for each time."""
    return table(header, [(stamp, "#") for stamp in stamps])


@pytest.fixture
def path(tmp_path):
    """The path of the file under test."""
    return tmp_path / "file"


def readings(plan, path):
    """Return all numeric readings as (time, device, name, value)."""
    return [
        (format_timestamp(ts), part.device, part.names[code], value)
        for batch in read_batches(plan, path)
        for part in batch.numbers
        for ts, code, value in zip(part.ts_us, part.codes, part.values, strict=True)
    ]


def answered(path, *choices):
    """Return the plan after choosing the answers with these options, one for each question."""
    options = FileOptions()
    for choice in choices:
        question = plan_file(path, options)
        assert isinstance(question, Question), question
        answer = {answer.option: answer for answer in question.answers}[choice]
        options = apply_answer(options, answer.field, answer.value)
    plan = plan_file(path, options)
    assert isinstance(plan, Plan), plan.text()
    return plan


DAYS = times(6, 1440, pattern="%Y-%m-%d")
AUTUMN = times(12, start="2024-10-27") + times(8, start="2024-10-27 02:00")
TOTAL = table("time,kWh", zip([*DAYS[:4], DAYS[0]], [1.5, 2, 3, 4, 10.5], strict=True))
BUOY = table("time,dir,wave", zip(times(5), [99, 200, 999, 310, 5], ["99.00", 1.5, "99.00", 2.5, 1.25], strict=True))

# Each case has the file, the answers to choose, the number of distinct readings, and one of them.
FIXED_BY_ANSWERS = {
    "devices one after the other": (
        table("time,plant,kw", [(time, plant, "#") for plant in (41, 42) for time in times(4)]),
        ["--device-column plant"], 8, ("2024-03-13 00:00:00", "41", "kw", 10.0),
    ),
    "device and series": (
        table("time,stn,what,x", [(time, stn, what, "#") for time in times(3) for stn in "AB" for what in "uvw"]),
        ["--device-column stn", "--name-column what"], 18, ("2024-03-13 00:00:00", "A", "u", 10.0),
    ),
    "two name columns": (
        table("time,name,phase,value", [(time, name, at, "#") for time in times(3) for name in "UI" for at in (1, 2)]),
        ["--name-column name+phase"], 12, ("2024-03-13 00:00:00", None, "U.1", 10.0),
    ),
    "depths with two quantities": (
        table("time,z,t,salt", [(time, z, "#", "#") for time in times(4) for z in (0.5, 10)]),
        ["--name-column z"], 16, ("2024-03-13 00:00:00", None, "0.5.salt", 13.7),
    ),
    "several values in long format": (
        table("time,parameter,value,max", [(time, name, "#", "#") for time in times(3) for name in "ab"]),
        ["--columns value --columns max"], 12, ("2024-03-13 00:00:00", None, "a.max", 13.7),
    ),
    "tags at different times": (
        table("VarName,time,VarValue,Validity", [("ab"[at % 2], time, "#", 1) for at, time in enumerate(times(6))]),
        ["--name-column VarName"], 6, ("2024-03-13 00:15:00", None, "b", 13.7),
    ),
    "alternating labels": (
        table("time,k,x", zip(times(8), "abaababb", [1, 101, 2, 3, 102, 4, 103, 104], strict=True)),
        ["--name-column k"], 8, ("2024-03-13 00:15:00", None, "b", 101.0),
    ),
    "labels that take turns": (
        table("time,k,x", zip(times(8), "ab" * 4, "#" * 8, strict=True)),
        ["--name-column k"], 8, ("2024-03-13 00:15:00", None, "b", 13.7),
    ),
    "one row for each station": (
        table("time,station,x", zip(times(3), "abc", "###", strict=True)),
        ["--device-column station"], 3, ("2024-03-13 00:15:00", "b", "x", 13.7),
    ),
    "stacked labels": (
        table("time,k,x", [(time, k, "#") for k, step in (("a", 15), ("b", 7)) for time in times(5, step)[1:]]),
        ["--name-column k"], 8, ("2024-03-13 00:15:00", None, "a", 10.0),
    ),
    "hour beside midnight": (
        table("Date,Hr,x", [(f"{day} 00:00:00", hour, "#") for day in DAYS[:2] for hour in (0, 6, 12)]),
        ["--time Date --time Hr"], 6, ("2024-03-13 06:00:00", None, "x", 13.7),
    ),
    "time of an event": (
        table("Date,Time of max gust,x", [(day, f"1{at}:15", "#") for at, day in enumerate(DAYS)]),
        ["--time Date"], 6, ("2024-03-13 00:00:00", None, "x", 10.0),
    ),
    "time of an update": (
        table("day,x,updated", [(day, "#", time) for day, time in zip(DAYS, times(6, 7), strict=True)]),
        ["--time day"], 6, ("2024-03-13 00:00:00", None, "x", 10.0),
    ),
    "a time for each value": (
        table("t1,a,t2,b", [(first, "#", other, "#") for first, other in zip(times(3), times(3, 7), strict=True)]),
        ["--time t1", "--columns a"], 3, ("2024-03-13 00:00:00", None, "a", 10.0),
    ),
    "repeated hour": (
        column("time,x", AUTUMN), ["--timezone Europe/Berlin"], 20, ("2024-10-26 22:00:00", None, "x", 10.0),
    ),
    "repeated hour in long format": (
        table("time,name,value", [(time, name, "#") for time in AUTUMN[::4] for name in "ab"]),
        ["--timezone Europe/Berlin"], 10, ("2024-10-26 22:00:00", None, "a", 10.0),
    ),
    "zone in a column": (
        table("time,tz_cd,x", [(time, "EDT", "#") for time in times(3)]),
        ["--timezone America/New_York"], 3, ("2024-03-13 04:00:00", None, "x", 10.0),
    ),
    "zone in a title": (
        column("All times are UTC+10\n\ntime,x", times(3)),
        ["--timezone +10:00"], 3, ("2024-03-12 14:00:00", None, "x", 10.0),
    ),
    "row of totals": (TOTAL, ["--total-row skip"], 4, ("2024-03-13 00:00:00", None, "kWh", 1.5)),
    "words for missing values": (
        table("time,x", zip(times(5), ["No Data", 1.5, "Bad", "Bad", 2], strict=True)),
        ["--missing Bad --missing 'No Data'"], 2, ("2024-03-13 00:15:00", None, "x", 1.5),
    ),
    "marks that differ by column": (
        BUOY, ["--missing dir=999 --missing wave=99"], 7, ("2024-03-13 00:00:00", None, "dir", 99.0),
    ),
}  # fmt: skip


@pytest.mark.parametrize(("text", "choices", "count", "example"), FIXED_BY_ANSWERS.values(), ids=FIXED_BY_ANSWERS)
def test_doubtful_file_gives_questions_whose_answers_read_it_rightly(path, text, choices, count, example):
    path.write_text(text)
    found = readings(answered(path, *choices), path)
    assert len(found) == len({reading[:3] for reading in found}) == count
    assert example in found


ONLY_ACCEPTED = {
    "no column tells them apart": ("same-time", column("time,x", times(12, 60) * 2)),
    "lack AM and PM": ("times", column("time,x", times(8, 60, "2024-03-13 09:00", "%Y-%m-%d %I:%M"))),
    "seem to be swapped": ("times", column("time,x", ["03/12/2024", "13/03/2024", "14/03/2024", "15/03/2024"])),
    "a day too early": ("times", column("time,x", [*times(3, 60, "2024-03-13 21:00"), "2024-03-13 00:00:00"])),
    "'1.1 K', which is read as 1.1": ("extremes", table("time,x", zip(times(2), [900, "1.1 K"], strict=True))),
    "1 January 2055": ("times", column("time,x", times(15, 1440, "1955-01-01", "%d/%m/%y"))),
    "1 January 1970": ("times", column("time,x", times(2, start="1970-01-01") + times(4))),
    "'meter' are taken as times": ("times", table("meter,when,x", [(1200012345, f"wk {at}", "#") for at in range(3)])),
    "3 rows without a valid time": ("left-out", column("time,x", [*times(9), *times(3, pattern="%j of %Y")])),
    "4 lines above it": ("left-out", "a,b,c,1710316800000,2.5\n" * 4 + column("time,x", times(9))),
    "5 lines above it": ("left-out", "2024-03-12 08:00;2.5\n" * 5 + column("time,x", times(9))),
    "more values in column 'text'": (
        "left-out", table("time,name,value,text", [(time, rest) for time in times(4) for rest in ("a,#,", "b,,idle")]),
    ),
    "3 rows without a device": (
        "left-out", table("time,d,x", [(time, "a" * (at > 2), "#") for at, time in enumerate(times(6))]),
    ),
    "20 of the file's 32 values": (
        "left-out", json.dumps({"rows": [{"time": time, "x": 1.5} for time in times(6)], "more": {"y": [2.5] * 20}}),
    ),
    "such as '<10.0'": ("texts", table("time,x", zip(times(4), ["<#", "#"] * 2, strict=True))),
    "looks like a row of data": ("header", column("2024-03-13 25:00,5", times(3))),
    "without a header": ("header", table("time,x,", [(time, 21, at) for at, time in enumerate(times(3))])),
    "'S1' to 'S12'": (
        "header", table("date," + ",".join(f"S{at + 1}" for at in range(12)), [(day, *"#" * 12) for day in DAYS]),
    ),
}  # fmt: skip


@pytest.mark.parametrize("finding", ONLY_ACCEPTED)
def test_finding_stops_the_import_until_it_is_accepted_and_is_then_a_note(path, finding):
    check, text = ONLY_ACCEPTED[finding]
    path.write_text(text)
    options = FileOptions(device_column="d" if "device" in finding else "")
    question = plan_file(path, options)
    assert isinstance(question, Question)
    assert finding in question.subject
    assert question.answers[-1].option == f"--accept {check}"
    plan = plan_file(path, apply_answer(options, "accept", check))
    assert any(finding in note for note in plan.notes)


NOT_ASKED = {
    "columns 'lat', 'quality'": table(
        "time,name,value,lat,quality",
        [(time, name, "#" * (at % 3 > 0), ord(name), at % 2) for at, time in enumerate(times(9)) for name in "ab"],
    ),
    "which is in the future": column("time,x", times(3, start=f"{datetime.now().year + 1}-06-01")),  # noqa: DTZ005
    "run from 1 January 1900": column("time,x", times(3, 1440, "1900-01-01", "%Y-%m-%d")),
    "some rows share a time": column("time,x", sorted(times(5, 1 / 60) * 2)),
    "some rows are repeated": table("time,x", [(time, 1.5) for time in times(3) * 2]),
    "-9999 taken as a mark": table("time,x", zip(times(3), [1, -9999, 2], strict=True)),
    "1 cell such as 'Bad' stored as text": table("time,x", zip(times(3), [1.5, "Bad", 2], strict=True)),
    "$ taken as its unit": table("time,x", [(time, "$#") for time in times(3)]),
    "left out: 1 line above the table": column("Boiler 7\n\ntime,x", times(3)),
    "left out: 1 line taken as comments": column("time,x", times(3)) + "# 7\n",
    "left out: 3 rows without a valid time": column("time,x", [*times(4), "Total", "Lowest", "Highest"]),
    "left out: column 'unit'": table("time,name,value,unit", [(time, "a", "#", "V") for time in times(3)]),
    "taken as UTC": table("time,a,b", [row for time in times(3) for row in ((time, "#", ""), (time, "", "#"))]),
    "no zone": table("time,wind,x", [(time, "NSW"[at * at % 7 % 3], "#") for at, time in enumerate(times(30))]),
}  # fmt: skip


@pytest.mark.parametrize("note", NOT_ASKED)
def test_harmless_oddity_is_reported_without_a_question(path, note):
    path.write_text(NOT_ASKED[note])
    plan = answered(path)
    assert note in "\n".join(describe_assumptions(plan))
    assert readings(plan, path)


def test_numbers_beside_words_in_long_format_stay_numbers(path):
    path.write_text(table("time,name,value", [(time, *pair) for time in times(2) for pair in ("a#", "bx", "cy")]))
    assert [reading[2:] for reading in readings(answered(path), path)] == [("a", 10.0), ("a", 13.7)]


@pytest.mark.parametrize("text", [TOTAL, BUOY, column("time,x", AUTUMN), column("time,x", times(3) * 2)])
def test_replay_is_not_asked(path, text):
    path.write_text(text)
    assert isinstance(plan_file(path), Question)
    assert isinstance(plan_file(path, numbers_only=True), Plan)


@pytest.mark.parametrize(
    "text", [column("time,x", times(40)), json.dumps([{"time": time, "x": 1} for time in times(40)])]
)
def test_rows_that_the_reader_loses_are_found_by_the_independent_count(path, monkeypatch, text):
    def losing(*arguments, **keywords):
        for block in blocks(*arguments, **keywords):
            yield block._replace(columns=[cells[::2] for cells in block.columns], lines=block.lines[::2])

    path.write_text(text)
    assert answered(path).left_out == ()
    monkeypatch.setattr(column_profile, "blocks", losing)
    assert [answer.option for answer in plan_file(path).answers] == ["--accept left-out"]


def test_json_leaves_are_counted_alike_wherever_the_text_is_cut(path, monkeypatch):
    rows = [{"time": time, "note": 'a, "b": \\', "x": [1.5, None, True]} for time in times(30)]
    path.write_text(json.dumps(rows))
    layout = answered(path).table
    monkeypatch.setattr(census.limits, "MIB", 37)
    assert census.count_json_leaves(path, layout).total() == 4 * len(rows)


@pytest.mark.parametrize(
    ("text", "option"),
    [
        (table("time,k,x", [(time, k, "#") for k in "ab" for time in times(400)]), "--device-column k"),
        (column("time,x", times(960, start="2024-10-17") + AUTUMN), "--timezone Europe/Berlin"),
        (table("time,x", zip(times(901), [1.5] * 900 + [1350], strict=True)), "--total-row skip"),
    ],
    ids=["devices", "repeated hour", "total"],
)
def test_small_sample_finds_what_is_spread_over_many_blocks(path, monkeypatch, text, option):
    monkeypatch.setattr(row_sample, "ROWS_MAX", 1)
    monkeypatch.setattr(answer_trials, "CELLS_MAX", 1)
    monkeypatch.setattr(column_profile, "blocks", lambda *arguments, header: blocks(*arguments, size=100))
    sizes = []
    rows = row_sample.RowSample.rows
    monkeypatch.setattr(row_sample.RowSample, "rows", lambda self: sizes.append(len(rows(self))) or rows(self))
    path.write_text(text)
    assert plan_file(path).answers[0].option == option
    assert sizes == [128]


def test_answers_that_fail_or_change_nothing_are_not_offered(path):
    path.write_text(column("time,x", times(3)))

    def outcome(*zones):
        def plan_with(options):
            if options.timezone == "again":
                raise ambiguity
            return plan_file(path, options)

        answers = [Answer(option=zone, field="timezone", value=zone, meaning="") for zone in zones]
        ambiguity = AmbiguousFileError("which zone?", answers)
        return answer_trials.try_answers(path, FileOptions(), ambiguity, plan_with)

    assert [answer.value for answer in outcome("UTC", "Nowhere", "again", "+01:00").answers] == ["UTC", "+01:00"]
    assert outcome("UTC", "Europe/London").value == "UTC"
    with pytest.raises(StopError, match="which zone"):
        outcome("again")


@pytest.mark.parametrize(
    "options", [FileOptions(accept=("all",)), FileOptions(total_row="drop"), FileOptions(missing=("y=9",))]
)
def test_invalid_answer_is_refused(path, options):
    path.write_text(column("time,x", times(3)))
    with pytest.raises(SettingsError):
        plan_file(path, options)


def test_plan_stored_before_the_checks_reads_as_it_did(path):
    path.write_text("time,name,value\n2024-03-13 08:00,a,1.5\n2024-03-13 08:00,,-999\n2024-03-13 08:00,,2\n")
    stored = """{"version": 1, "table": {"format": "csv", "header": ["time", "name", "value"],
        "first_line": 2, "least": 3},
        "time": {"indexes": [0], "zone": "Europe/Berlin"}, "device_index": null, "name_index": 1,
        "columns": [{"name": "value", "index": 2, "missing": "-999"}], "row_count": 3, "notes": []}"""
    assert readings(msgspec.json.decode(stored, type=Plan), path) == [
        ("2024-03-13 07:00:00", None, "a", 1.5),
        ("2024-03-13 07:00:00", None, "value", 2.0),
    ]


def test_tables_with_unix_times_among_many_labels_are_each_offered(path):
    rows = [("air", "lab", "north", 1710316800 + at, "#") for at in range(4)]
    path.write_text(table("name,room,wing,time,a", rows) + table("name,room,wing,time,b", rows))
    assert [answer.option for answer in plan_file(path).answers] == ["--header-line 1", "--header-line 6"]
