"""The health report that a device sends to the bridge, with its spool backlog and its current problem.

A device reports on connect, about every 10 s, when its problem changes, and when its agent shuts down cleanly. Reports
are only displayed (`edgewater status`) and decide nothing, so they may be lost, duplicated or delayed.

Limits: a report has at most MESSAGE_BYTES_MAX, and each of its texts at most PROBLEM_CHARACTERS_MAX characters.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

__all__ = ["PROBLEM_CHARACTERS_MAX", "RECENT_DROP_S", "HealthReport", "decode_report", "encode_report", "make_report"]

_VERSION = 1
MESSAGE_BYTES_MAX = 4 * 1024
PROBLEM_CHARACTERS_MAX = 300
RECENT_DROP_S = 60.0
"""A device counts as dropping rows for this long after a report in which `rows_dropped` has grown."""


class HealthReport(msgspec.Struct, array_like=True, frozen=True):
    """A device's health report.

    `backlog_*` describe the spooled batches that are not yet durable in the log. `rows_dropped` counts from the start.
    `ended` means that the agent has shut down; older agents never set it. `stuck_call` begins with the name of a
    function that does not return. It is only a warning, and older servers ignore it.
    """

    version: int
    time_us: int
    backlog_batches: int
    backlog_bytes: int
    rows_dropped: int
    problem: str
    ended: bool = False
    stuck_call: str = ""


def make_report(
    *,
    time_us: int,
    backlog_batches: int,
    backlog_bytes: int,
    rows_dropped: int,
    problem: str,
    ended: bool = False,
    stuck_call: str = "",
) -> HealthReport:
    """Return a report of the current version, truncating texts that are too long."""
    problem = problem[:PROBLEM_CHARACTERS_MAX]
    stuck_call = stuck_call[:PROBLEM_CHARACTERS_MAX]
    return HealthReport(_VERSION, time_us, backlog_batches, backlog_bytes, rows_dropped, problem, ended, stuck_call)


def encode_report(report: HealthReport) -> bytes:
    """Encode a report as an MQTT payload."""
    return msgspec.msgpack.encode(report)


def decode_report(data: bytes) -> HealthReport:
    """Decode an MQTT payload as a report. Raise DecodeError if it is invalid."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise DecodeError(f"report of {len(data)} bytes; at most {MESSAGE_BYTES_MAX} are allowed")
    try:
        report = msgspec.msgpack.decode(data, type=prepare_type(HealthReport))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a report: {error}") from None
    numbers = (report.time_us, report.backlog_batches, report.backlog_bytes, report.rows_dropped)
    longest_text = max(len(report.problem), len(report.stuck_call))
    if report.version != _VERSION or min(numbers) < 0 or longest_text > PROBLEM_CHARACTERS_MAX:
        raise DecodeError(f"report of version {report.version} with {numbers}; this program knows version {_VERSION}")
    return report
