"""The health report that a device sends to the bridge, with its spool backlog and its current problem.

A device reports on connect, about every 10 s, when its problem changes, and when its agent shuts down cleanly. Reports
are only displayed (`edgewater status`) and decide nothing, so they may be lost, duplicated or delayed.

Limits: a report has at most MESSAGE_BYTES_MAX, and its problem at most PROBLEM_CHARACTERS_MAX characters.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

__all__ = ["PROBLEM_CHARACTERS_MAX", "HealthReport", "decode_report", "encode_report", "make_report"]

_VERSION = 1
MESSAGE_BYTES_MAX = 4 * 1024
PROBLEM_CHARACTERS_MAX = 300


class HealthReport(msgspec.Struct, array_like=True, frozen=True):
    """A device's health report.

    `backlog_*` describe the spooled batches that are not yet durable in the log. `rows_dropped` counts from the start.
    `ended` means that the agent has shut down; older agents never set it.
    """

    version: int
    time_us: int
    backlog_batches: int
    backlog_bytes: int
    rows_dropped: int
    problem: str
    ended: bool = False


def make_report(
    *, time_us: int, backlog_batches: int, backlog_bytes: int, rows_dropped: int, problem: str, ended: bool = False
) -> HealthReport:
    """Return a report of the current version, truncating the problem if it is too long."""
    problem = problem[:PROBLEM_CHARACTERS_MAX]
    return HealthReport(_VERSION, time_us, backlog_batches, backlog_bytes, rows_dropped, problem, ended)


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
    if report.version != _VERSION or min(numbers) < 0 or len(report.problem) > PROBLEM_CHARACTERS_MAX:
        raise DecodeError(f"report of version {report.version} with {numbers}; this program knows version {_VERSION}")
    return report
