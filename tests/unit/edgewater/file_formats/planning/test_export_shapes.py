"""Small invented exports, each with the answers that its owner would give and the readings that it plainly holds."""

import pytest

from edgewater.file_formats import FileOptions, Plan, Question, plan_file, read_batches
from edgewater.file_formats.planning.ambiguity import apply_answer
from edgewater.file_formats.planning.plan_description import describe_plan, format_timestamp


def series(*cells, header="time,x", above=""):
    """Return CSV with a row for each minute from 08:00 on."""
    return f"{above}{header}\n" + "".join(f"2024-03-13 08:{at:02},{cell}\n" for at, cell in enumerate(cells))


def plan_for(tmp_path, text, *choices):
    """Return the file and its plan or question, after checking that each choice is the first answer, and taking it."""
    path, options = tmp_path / "file.csv", FileOptions()
    path.write_text(text, encoding="utf-8")
    for choice in choices:
        answer = plan_file(path, options).answers[0]
        assert answer.option == choice
        options = apply_answer(options, answer.field, answer.value)
    return path, plan_file(path, options)


# Each case has the file, the first answers, and the first time and all values of the reading x.
READ = {
    "only marks": (series(*["-99.000,1"] * 3, header="time,y,x"), ["--missing y=-99"], "03-13 08:00", [1, 1, 1]),
    "below a limit": (series("<31", 35, "<25", "<31"), ["--missing '<25' --missing '<31'"], "03-13 08:01", [35]),
    "lists": (series('"1,2,3"', '"118,119"', '"4,5"', 7), [], "03-13 08:00", ["1,2,3", "118,119", "4,5", "7"]),
    "binary prefixes": (series("512 KiB", "1.5 MiB"), [], "03-13 08:00", [524_288, 1_572_864]),
    "durations": (series("500 ms", "1.5 s"), [], "03-13 08:00", [0.5, 1.5]),
    "six-digit dates": ("date,x\n240313,1\n240314,2\n", ["--date-order ymd"], "03-13 00:00", [1, 2]),
    "named six-digit dates": ("DDMMYY,x\n130324,1\n140324,2\n", [], "03-13 00:00", [1, 2]),
    "six-digit months": ("date,x\n202403,1\n202404,2\n", [], "03-01 00:00", [1, 2]),
    "serial dates": ("date,x\n45364.25,1\n45364.5,2\n", ["--time-unit days"], "03-13 06:00", [1, 2]),
    "offsets": (series("1,+02:00", "2,+02:00", header="time,x,o"), ["--timezone +02:00"], "03-13 06:00", [1, 2]),
    "station line": (
        series(1, 2, 3, 4, above="724,Ridge,CO,-7.0,39.7,-105.1,1600\n"),
        ["--timezone=-07:00"],
        "03-13 15:00",
        [1, 2, 3, 4],
    ),
}


@pytest.mark.parametrize("case", READ)
def test_first_answers_lead_to_the_readings_in_the_file(tmp_path, case):
    text, choices, start, values = READ[case]
    path, plan = plan_for(tmp_path, text, *choices)
    assert isinstance(plan, Plan), plan.text()
    found = [
        (ts, value)
        for batch in read_batches(plan, path)
        for part in (*batch.numbers, *batch.texts)
        for ts, code, value in zip(part.ts_us, part.codes, part.values, strict=True)
        if part.names[code] == "x"
    ]
    assert format_timestamp(found[0][0]) == f"2024-{start}:00"
    assert [value for _, value in found] == values


TRACK = "time,tag,height,speed\n" + "".join(
    f"2024-03-13 08:00:{at:02},{tag},{20 + at},{at}.5\n" for at in range(20) for tag in ("T" if at % 5 else "TC")
)
NOTED = {
    "has only 99, taken as a reading": series(99, 99, 99),
    "without a sign for south or west": series("125.76W", "125.77W", header="time,longitude"),
    "rows with 'Bad' in column 'quality'": series("p,5,Good", "p,0,Bad", header="time,name,value,quality"),
    "rows with '0' in column 'quality'": series("p,5,192", "p,0,0", header="time,name,value,quality"),
    "some times have no zone": "time,x\n2024-03-13T08:00:00+01:00,1\n2024-03-13T08:01:00,2\n",
    "below the table: 2 lines, from 'x: level'": series(*range(9)) + "\nx: level\nEnd of file\n",
    "repeat the measurements of another": TRACK,
}


@pytest.mark.parametrize("note", NOTED)
def test_doubt_without_a_better_answer_is_a_note(tmp_path, note):
    _, plan = plan_for(tmp_path, NOTED[note])
    assert isinstance(plan, Plan), plan.text()
    assert note in describe_plan(plan)


@pytest.mark.parametrize(
    ("false_note", "text"),
    [
        ("stored as text", series(1, 2, 3, 4) + "Source,all rights reserved\n"),
        ("stored as text", series(1.5, "2e0", 2.5)),
        ("no time of day", "time,name,value\n1710316860,a,1\n1710316920,a,2\n1710316860,b,3\n1710316920,b,4\n"),
    ],
)
def test_note_that_does_not_apply_is_not_given(tmp_path, false_note, text):
    assert false_note not in describe_plan(plan_for(tmp_path, text)[1])


@pytest.mark.parametrize(
    "text",
    [series(1, 2, 3, above="Times are Eastern Time\n"), series("1,+01:00", "2,+02:00", header="time,x,offset")],
    ids=["in words", "several offsets"],
)
def test_zone_that_no_single_offset_gives_is_left_to_the_user(tmp_path, text):
    _, question = plan_for(tmp_path, text)
    assert [answer.option for answer in question.answers] == ["--timezone ZONE", "--timezone UTC"]


def test_unix_times_with_a_row_from_an_unset_clock_are_offered_as_such(tmp_path):
    _, question = plan_for(tmp_path, "time,x\n0,1\n1710316860,2\n1710316920,3\n", "--time-unit s")
    assert "1 January 1970 to 13 March 2024" in question.subject


def test_misplaced_thousands_separator_is_not_silently_dropped(tmp_path):
    path, _ = plan_for(tmp_path, series("1.5", '"4,5"', '"1,250"'))
    question = plan_file(path, FileOptions(decimal="."))
    assert isinstance(question, Question)
    assert "'4,5', which is read as 45" in question.subject
