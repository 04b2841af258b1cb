"""Reports: what a device says of itself, decoded or refused."""

from __future__ import annotations

import msgspec
import pytest

from edgewater.errors import DecodeError
from edgewater.protocol import health_reports, topics
from edgewater.protocol.streams import DEAD_LETTER_COLUMNS, READINGS_COLUMNS


def report(problem: str = "") -> health_reports.Report:
    """A report like any."""
    return health_reports.make_report(time_us=5, backlog_batches=2, backlog_bytes=900, rows_dropped=0, problem=problem)


def test_a_report_comes_back() -> None:
    """What was encoded is decoded."""
    assert health_reports.decode_report(health_reports.encode_report(report("disk full"))) == report("disk full")


def test_a_long_problem_is_cut() -> None:
    """A problem of any length fits."""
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
        bytes(5000),
    ],
)
def test_what_is_no_report_is_refused(data: bytes) -> None:
    """Other bytes, other versions and negative numbers are DecodeErrors."""
    with pytest.raises(DecodeError):
        health_reports.decode_report(data)


def test_a_report_has_a_topic_of_its_own() -> None:
    """The report's topic names shard and device, and bridges subscribe to it."""
    assert topics.device_of(topics.report_topic("pi4")) == ("report", "pi4")
    assert "edgewater/report/+/+" in topics.shard_filters()


def test_the_known_streams_have_a_time() -> None:
    """Both streams that everybody knows begin with ts."""
    assert next(iter(READINGS_COLUMNS)) == next(iter(DEAD_LETTER_COLUMNS)) == "ts"
