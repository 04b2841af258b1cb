"""No rows, and no column that identifies the series, are left out without a question."""

import pytest

from edgewater.file_formats import FileOptions, Plan, Question, plan_file, read_batches

HEADER = "entity_id,state,last_changed,current_temperature,hvac_action,temperature\n"
SHORT = [f"sensor.oven,{900.5 + at},2024-03-13T08:{at:02}:00Z\n" for at in range(20)]
LONG = [f"climate.hall,heat,2024-03-13T08:{at:02}:03Z,{19 + at / 8},heating,21\n" for at in range(20)]


def plan(tmp_path, lines, **options):
    (tmp_path / "file.csv").write_text("".join(lines))
    return plan_file(tmp_path / "file.csv", FileOptions(**options))


def read_numbers(tmp_path, file_plan):
    assert isinstance(file_plan, Plan), file_plan.text()
    return [
        (part.names[code], value)
        for batch in read_batches(file_plan, tmp_path / "file.csv")
        for part in batch.numbers
        for code, value in zip(part.codes, part.values, strict=True)
    ]


@pytest.mark.parametrize("header_line", ["", "1"])
@pytest.mark.parametrize(
    "rows", [SHORT + LONG, LONG + SHORT, [row for pair in zip(SHORT, LONG, strict=True) for row in pair]]
)
def test_short_and_long_rows_are_both_read_in_any_order(tmp_path, rows, header_line):
    file_plan = plan(tmp_path, [HEADER, *rows], header_line=header_line, columns=("state", "current_temperature"))
    expected = [19 + at / 8 for at in range(20)] + [900.5 + at for at in range(20)]
    assert sorted(value for _, value in read_numbers(tmp_path, file_plan)) == expected


def test_rows_between_the_given_header_and_the_table_are_not_skipped_without_a_question(tmp_path):
    other_layout = [f"2024-03-13T07:{at:02}:00Z,{at}.5\n" for at in range(10)]
    question = plan(tmp_path, [HEADER, *other_layout, *LONG], header_line="1")
    assert isinstance(question, Question)
    assert "10 lines above it have times and numbers" in question.subject


@pytest.mark.parametrize("source", ["entity_id", "host"])
def test_column_that_identifies_the_series_is_not_left_out_without_a_question(tmp_path, source):
    lines = [f"_time,_value,_field,_measurement,{source}\n"]
    for unit, name, value in [("W", "oven", 900.5), ("%", "hall", 40.5)]:
        lines += [f"2024-03-13T08:{at:02}:00Z,{value + at % 3},value,{unit},{name}\n" for at in range(20)]

    question = plan(tmp_path, lines)
    assert isinstance(question, Question)
    assert question.answers[0].option == f"--name-column {source}"
    for options, names in [({"name_column": source}, {"oven", "hall"}), ({"accept": ("series",)}, {"W", "%"})]:
        assert {name for name, _ in read_numbers(tmp_path, plan(tmp_path, lines, **options))} == names
