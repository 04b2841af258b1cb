"""The phrases equal those that earlier releases store, send and look for."""

import pytest

from edgewater.protocol import fixed_phrases
from stream_jobs.ingest.mappings.formats.line_protocol import PRECISIONS_NS


def test_written_phrases_are_those_of_earlier_releases():
    assert fixed_phrases.format_pause("no rows") == "paused: no rows"
    assert fixed_phrases.format_undo("anna") == "undone by anna"
    assert fixed_phrases.format_name_taken("pi") == "pi is the name of another machine"
    assert fixed_phrases.LANDLOCK_DISABLED == "Landlock is switched off in the kernel"
    assert fixed_phrases.LANDLOCK_FILTERED == "a filter of system calls forbids Landlock"


def test_texts_of_earlier_releases_are_told_from_similar_ones():
    assert fixed_phrases.is_pause("paused: retention deletes rows of readings")
    assert not fixed_phrases.is_pause("the query failed: there is no column paused")

    assert fixed_phrases.is_undo("undone by anna")
    assert not fixed_phrases.is_undo("paused by anna")

    refusal = "pi is the name of another machine already; add --device and another name"
    assert fixed_phrases.is_name_taken(refusal, "pi")
    assert not fixed_phrases.is_name_taken(refusal, "pump")


def test_phrases_about_missing_zones_are_those_of_earlier_releases():
    assert fixed_phrases.NO_ZONE == (
        "a row's time zone is NULL; give its device or site a zone, or write coalesce(zone, 'UTC')"
    )
    assert fixed_phrases.HAD_NO_ZONE == "a row has had no time zone; write coalesce(zone, 'UTC')"


def test_missing_call_rule_is_told_from_other_refusals():
    assert fixed_phrases.format_no_call_rule("anna") == "no rule of [[calls]] lets anna"
    assert fixed_phrases.is_no_call_rule("no rule of [[calls]] lets anna call @logs on pi", "anna")
    assert not fixed_phrases.is_no_call_rule("anna has another problem", "anna")


def test_receiver_failure_keeps_its_format_with_any_reason():
    assert fixed_phrases.format_receiver_failure("mail", "any text") == "[to.mail]: any text"
    assert fixed_phrases.parse_receiver_failure("[to.mail]: [any]: text\nmore") == ("mail", "[any]: text\nmore")
    assert fixed_phrases.parse_receiver_failure("any text") is None


def test_zone_notes_are_recognized_by_their_ends_alone():
    assert fixed_phrases.describe_assumed_zone("UTC") == "they are taken as UTC (--timezone)"
    assert fixed_phrases.is_assumed_zone_note("any text: they are taken as UTC (--timezone)", "UTC")
    assert not fixed_phrases.is_assumed_zone_note("the workbook says that its times are in UTC (--timezone)", "UTC")
    assert fixed_phrases.is_zone_note("any text (--timezone)")
    assert not fixed_phrases.is_zone_note("any text (--time)")


def test_exit_report_is_recognized_by_its_start_alone():
    assert fixed_phrases.format_exit_problem("any text") == "the agent exits: any text"
    assert fixed_phrases.is_exit_problem("the agent exits: any text")
    assert not fixed_phrases.is_exit_problem("function scale: the agent exits: any text")


def test_health_report_keeps_its_format_with_any_errors():
    problems = [
        "any text",
        fixed_phrases.format_function_problem("scale", "a | b: c"),
        fixed_phrases.format_omitted_functions(2),
    ]
    sent = "any text | function scale: a | b: c | functions that fail too: 2 more"

    assert fixed_phrases.PROBLEM_SEPARATOR.join(problems) == sent
    assert fixed_phrases.split_problems(sent) == problems
    assert [fixed_phrases.get_failing_function(problem) for problem in problems] == ["", "scale", ""]

    assert fixed_phrases.format_stuck_call("scale", "any text") == "scale any text"
    assert fixed_phrases.get_stuck_function("scale has not returned for 4 min (scale.py:6)") == "scale"


def test_reasons_of_dead_letters_start_as_in_earlier_releases():
    assert fixed_phrases.format_step_prefix("hot") == "step hot: "
    assert fixed_phrases.format_traceback_prefix("hot") == "step hot raised\n"
    assert fixed_phrases.format_result_prefix("peaks") == "table peaks "
    assert fixed_phrases.format_mapping_prefix("plant") == "mapping plant: "
    assert fixed_phrases.describe_line(7, "") == "line 7: "
    assert fixed_phrases.describe_line(7, "ms", 2) == "line 7 and 2 more, precision ms: "


@pytest.mark.parametrize(
    ("reason", "step", "traceback", "table"),
    [
        ("step hot: table peaks is odd", "hot", "", ""),
        ("step hot raised\nany text", "hot", "any text", ""),
        ("table peaks any text", "", "", "peaks"),
        ("any text about step hot: more", "", "", ""),
    ],
)
def test_reason_of_a_step_is_read_by_its_start_alone(reason, step, traceback, table):
    assert fixed_phrases.parse_failed_step(reason) == step
    assert fixed_phrases.parse_step_traceback(reason) == traceback
    assert fixed_phrases.parse_rejecting_table(reason) == table


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("mapping plant: line 7: any text, precision s: more", ("plant", False, False, "")),
        ("part of a message of mapping plant: line 7, precision h: any text", ("plant", True, False, "h")),
        ("refused by mapping plant: any text", ("plant", False, True, "")),
        ("any text about mapping plant: more", None),
    ],
)
def test_reason_of_a_mapping_is_read_by_its_start_alone(reason, expected):
    assert fixed_phrases.parse_mapping_reason(reason) == expected


@pytest.mark.parametrize("precision", PRECISIONS_NS)
def test_reason_keeps_every_precision_of_line_protocol(precision):
    assert fixed_phrases.find_line_precision(fixed_phrases.describe_line(7, precision, 2)) == precision


def test_batch_that_was_too_new_for_an_earlier_release_is_told_from_a_damaged_one():
    assert fixed_phrases.was_too_new("body of version 3; this program knows 1 and 2: upgrade it, then replay")
    assert fixed_phrases.was_too_new("column 'wave' has type number 7; known are 0 to 5")
    assert not fixed_phrases.was_too_new("body of version 30; this program knows 1 to 3: upgrade it, then replay")
    assert not fixed_phrases.was_too_new("column 'wave' has type number 9; known are 0 to 8")
