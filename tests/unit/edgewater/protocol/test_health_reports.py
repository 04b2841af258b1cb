"""Encoding and decoding of device health reports."""

import msgspec
import pytest

from edgewater.errors import DecodeError
from edgewater.protocol import health_reports, topics
from edgewater.protocol.fixed_phrases import get_failing_function, split_problems
from edgewater.protocol.streams import DEAD_LETTER_COLUMNS, READINGS_COLUMNS


def report(problem: str = "") -> health_reports.HealthReport:
    """Return a typical report."""
    return health_reports.make_report(time_us=5, backlog_batches=2, backlog_bytes=900, rows_dropped=0, problem=problem)


def test_report_round_trips() -> None:
    assert health_reports.decode_report(health_reports.encode_report(report("disk full"))) == report("disk full")


def test_report_of_an_older_agent_has_no_stuck_call() -> None:
    assert health_reports.decode_report(msgspec.msgpack.encode([1, 5, 2, 900, 0, "", False])) == report()


def test_interval_version_and_reconnects_follow_the_older_fields() -> None:
    decoded = health_reports.decode_report(msgspec.msgpack.encode([1, 5, 2, 900, 0, "", False, "", 600, "0.3.0", 4]))
    assert (decoded.interval_s, decoded.agent_version, decoded.reconnects) == (600, "0.3.0", 4)
    assert (report().interval_s, report().agent_version, report().reconnects) == (0, "", 0)


def test_long_problem_is_truncated() -> None:
    made = report("x" * 10_000)
    assert (
        health_reports.decode_report(health_reports.encode_report(made)).problem
        == "x" * health_reports.PROBLEM_CHARACTERS_MAX
    )


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc0",
        msgspec.msgpack.encode([2, 0, 0, 0, 0, ""]),
        msgspec.msgpack.encode([1, 0, -1, 0, 0, ""]),
        msgspec.msgpack.encode([1, 0, 0, 0, 0, "", False, "", float("nan")]),
        msgspec.msgpack.encode([1, 0, 0, 0, 0, "", False, "", 1e12]),
        msgspec.msgpack.encode([1, 0, 0, 0, 0, "", False, "", 10, "0.3.0", -1]),
        bytes(5000),
    ],
)
def test_invalid_report_raises_decode_error(data: bytes) -> None:
    with pytest.raises(DecodeError):
        health_reports.decode_report(data)


def test_report_topic_is_parsed_and_covered_by_bridge_filters() -> None:
    assert topics.split_device_topic(topics.report_topic("pi4")) == ("report", "pi4")
    assert "edgewater/report/+/+" in topics.shard_filters()


def test_built_in_streams_start_with_ts() -> None:
    assert next(iter(READINGS_COLUMNS)) == next(iter(DEAD_LETTER_COLUMNS)) == "ts"


def test_joined_problems_are_split_again_with_those_of_the_agent_first() -> None:
    functions = ["function a: OSError: x | y; z", "function b: Timeout"]
    text = health_reports.join_problems([functions[0], "", "no bridge", functions[1], "spool full", functions[0]])
    assert split_problems(text) == ["no bridge; spool full", *functions]


@pytest.mark.parametrize(("count", "named"), [(2, 2), (10, 10), (30, 9), (1000, 9)])
def test_report_names_or_counts_every_failing_function_within_its_limit(count: int, named: int) -> None:
    text = health_reports.join_problems(f"function f{number:03}: OSError: {'ä' * 400}" for number in range(count))
    sent = health_reports.decode_report(health_reports.encode_report(report(text))).problem

    names = [get_failing_function(problem) for problem in split_problems(sent)]
    assert [*filter(None, names)] == [f"f{number:03}" for number in range(named)]
    assert sent.startswith("function f000: OSError: ää")
    assert sent.endswith("..." if named == count else f"functions that fail too: {count - named} more")
