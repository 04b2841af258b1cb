"""Questions about headers, compact times and zones, tested on invented files."""

import pytest

from edgewater.errors import StopError
from edgewater.file_formats import FileOptions, Plan, Question, plan_file
from edgewater.file_formats.planning.ambiguity import apply_answer
from edgewater.file_formats.planning.plan_description import format_timestamp


def rows(pattern):
    """Return four rows, in which {m} is the minute and {x} is a measurement."""
    return "".join(pattern.format(m=10 + 5 * at, x=x) + "\n" for at, x in enumerate((1.5, 7.25, 3.5, 2.75)))


PLAIN = rows("2024-03-13 08:{m}:00,{x}")
EIGHT = "2024-03-13 08:10:00"

# Each case has the file, the first answer to each of its questions, and the first time in UTC.
CASES = {
    "setting as wide as the rows": (
        "Logger 7\nScan period =5 0\nMode =A\n[Data]\n" + rows("2024/03/13 08:{m}:00 {x} {x}"),
        ["--header-line 0"], EIGHT,
    ),
    "title as wide as the rows": ("Site A\nSerial,4711\n" + PLAIN, ["--header-line 0"], EIGHT),
    "depths as names": ("Lake\n\ntime,0.5\n" + PLAIN, [], EIGHT),
    "summary above the rows": (
        "#A\tLogger\n#B\tRows:\t4\t2024-03-13 08:10:00\n" + rows("2024-03-13 08:{m}:00\t{x}\t{x}\t{x}\t{x}"),
        ["--accept header"], EIGHT,
    ),
    "six-digit date": ("DATE,TIME,x\n" + rows("240313,08{m}00,{x}"), ["--date-order ymd"], EIGHT),
    "order in the name": ("hhmmss,x,ddmmyy\n" + rows("8{m}00.00,{x},130324"), [], EIGHT),
    "six-digit date and a clock": ("yymmdd,time,x\n" + rows("240313,08:{m},{x}"), [], EIGHT),
    "six-digit date without a header": (
        rows("240313,08{m}00,{x}"), ["--time 'column 1' --time 'column 2'", "--date-order ymd"], EIGHT,
    ),
    "two pairs without a header": (
        rows("77 20240313 08{m} 20240313 01{m} {x}"), ["--time 'column 2' --time 'column 3'"], EIGHT,
    ),
    "short titles": (
        " Hilltop\n 47.5 8.25 410 m\n" + rows(" 2024  73  3 13  8 {m}  {x} 0  {x} 0"),
        [" ".join(f"--time 'column {number}'" for number in (1, 3, 4, 5, 6)), "--accept header"], EIGHT,
    ),
    "offset below its label": (
        "Site,Time Zone,Height\nA,-7,410\ntime,x\n" + PLAIN, ["--timezone=-07:00"], "2024-03-13 15:10:00",
    ),
    "offset beside its label": (
        "# UTC offset: 5.5\ntime,x\n" + PLAIN, ["--timezone +05:30"], "2024-03-13 02:40:00",
    ),
    "standard time": ("time (MST),x\n" + PLAIN, ["--timezone=-07:00"], "2024-03-13 15:10:00"),
    "offset in minutes": ("Time (GMT 120 mins),x\n" + PLAIN, ["--timezone +02:00"], "2024-03-13 06:10:00"),
    "negative minutes": ("Time (GMT-300 min),x\n" + PLAIN, ["--timezone=-05:00"], "2024-03-13 13:10:00"),
    "offset and a pattern": ("Time (UTC+2 yyyy-mm-dd hh:mm:ss),x\n" + PLAIN, [], "2024-03-13 06:10:00"),
    "offset in the cells": ("Time (GMT 60 mins),x\n" + rows("2024-03-13T09:{m}:00+01:00,{x}"), [], EIGHT),
    "offset in another column": (
        "fix,time,x\n" + rows("Wed Mar 13 08:{m}:01 GMT+08:00 2024,2024-03-13 08:{m}:00,{x}"),
        ["--timezone +08:00"], "2024-03-13 00:10:00",
    ),
    "month first in the name": ("M_D_YYYY,time,x\n" + rows("3/4/2024,08:{m},{x}"), [], "2024-03-04 08:10:00"),
    "day first in the name": ("date_ddmmyyyy,time,x\n" + rows("3/4/2024,08:{m},{x}"), [], "2024-04-03 08:10:00"),
    "byte-order mark on each line": ('\ufeff"time","x"\n' + rows('\ufeff"2024-03-13 08:{m}:00",{x}'), [], EIGHT),
    "later hours are empty": (
        "date," + ",".join(f"{hour:02}" for hour in range(24)) + "\n"
        + "".join(f"2024-03-{day},1.5,7.25,3.5,2.75{',' * 20}\n" for day in range(13, 17)),
        ["--interval 60"], "2024-03-13 00:00:00",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("text", "choices", "first"), CASES.values(), ids=CASES)
def test_first_answers_read_the_file_rightly(tmp_path, text, choices, first):
    path = tmp_path / "file"
    path.write_text(text)
    options, chosen = FileOptions(), []
    while isinstance(plan := plan_file(path, options), Question) and len(chosen) < 3:
        chosen.append(plan.answers[0].option)
        options = apply_answer(options, plan.answers[0].field, plan.answers[0].value)
    assert chosen == choices
    assert isinstance(plan, Plan)
    assert (format_timestamp(plan.first_us), plan.row_count) == (first, 4)


@pytest.mark.parametrize("header", ["Date/Time (LST),x", "local_time,x", "All in local standard time\n\ntime,x"])
def test_local_times_need_a_zone(tmp_path, header):
    path = tmp_path / "file"
    path.write_text(f"{header}\n{PLAIN}")
    assert [answer.option for answer in plan_file(path).answers] == ["--timezone ZONE", "--timezone UTC"]


def test_example_of_a_date_differs_between_the_answers(tmp_path):
    path = tmp_path / "file"
    path.write_text("day,x\n01/01/2024,1.5\n02/01/2024,2.5\n")
    meanings = [answer.meaning for answer in plan_file(path).answers]
    assert meanings == ["02/01/2024 is 2 January 2024", "02/01/2024 is 1 February 2024"]


def test_refusal_does_not_advise_the_option_that_was_given(tmp_path):
    path = tmp_path / "file"
    path.write_text("a,b\n1,2\n")
    with pytest.raises(StopError, match=r"name the time with --time\n"):
        plan_file(path, FileOptions(header_line="1"))


@pytest.mark.parametrize("zone", ["GMT 2", "UTC+5.5", "UTC\u22125", "GMT+2h", "GMT+99", "GMT/BST", "UTC plus one"])
def test_zone_in_a_name_that_is_not_understood_is_asked_about(tmp_path, zone):
    path = tmp_path / "file"
    path.write_text(f"Time ({zone}),x\n{PLAIN}")
    assert [answer.option for answer in plan_file(path).answers] == ["--timezone ZONE", "--timezone UTC"]


@pytest.mark.parametrize(
    ("name", "time", "note"),
    [
        ("Time (GMT London)", "2024-03-13 08:{m}:00", "is taken to be in UTC"),
        ("UTC", "2024-03-13 08:{m}:00.123456789", "cut to whole microseconds"),
        ("time", "17103174{m}123456789", "cut to whole microseconds"),
        ("UTC", "2024-03-13 08:{m}:00:5", "'08:10:00:5' is taken as 500 ms"),
        ("UTC timestamp", "2024-03-13 08:{m}:00.123456000", ""),
        ("UTC (ISO 8601)", "2024-03-13 08:{m}:00:005", ""),
    ],
)
def test_time_gets_a_note_only_if_part_of_it_is_guessed_or_cut(tmp_path, name, time, note):
    path = tmp_path / "file"
    path.write_text(f"{name},x\n" + rows(time + ",{x}"))
    notes = "\n".join(plan_file(path).notes)
    assert note in notes if note else not notes


@pytest.mark.parametrize(("name", "zone"), [("Time (GMT 120 mins)", "+02:00"), ("UTC_1", "UTC")])
def test_replay_notes_a_doubtful_zone_instead_of_asking(tmp_path, name, zone):
    (path := tmp_path / "a.csv").write_text(f"{name},x\n" + PLAIN)
    assert f"column '{name}' is taken to be in {zone}" in " ".join(plan_file(path, numbers_only=True).notes)
