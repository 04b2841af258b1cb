"""The health report that a device sends to the bridge, with its spool backlog and its current problem.

A device reports on connect, at its interval (10 s or `send_interval_s`), when its problem changes, and when its agent
shuts down cleanly. Without a send interval, batches may take the place of unchanged reports for a minute. No row
depends on a report, so reports may be lost, duplicated or delayed.

Limits: a report has at most MESSAGE_BYTES_MAX, and each of its texts at most PROBLEM_CHARACTERS_MAX characters.
"""

from __future__ import annotations

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

__all__ = [
    "INTERVAL_MAX_S",
    "PROBLEM_CHARACTERS_MAX",
    "RECENT_DROP_S",
    "HealthReport",
    "decode_report",
    "encode_report",
    "make_report",
]

_VERSION = 1
MESSAGE_BYTES_MAX = 4 * 1024
PROBLEM_CHARACTERS_MAX = 300
INTERVAL_MAX_S = 7 * 86_400
RECENT_DROP_S = 60.0
"""A device counts as dropping rows for this long after a report in which `rows_dropped` has grown."""


class HealthReport(msgspec.Struct, array_like=True, frozen=True):
    """A device's health report.

    `backlog_*` describe the spooled batches that are not yet durable in the log. `rows_dropped` counts from the start.
    `ended` means that the agent has shut down; older agents never set it. `stuck_call` begins with the name of a
    function that does not return. It is only a warning, and older servers ignore it.

    `interval_s` is the longest time until the next report or batch, or 0 if that is unknown. A device that sleeps
    between runs reports its wake period, and does not set `ended`. `agent_version` is empty if it is unknown.
    `reconnects` counts the connections after the first one since the agent started. Older agents send none of these.
    """

    version: int
    time_us: int
    backlog_batches: int
    backlog_bytes: int
    rows_dropped: int
    problem: str
    ended: bool = False
    stuck_call: str = ""
    interval_s: float = 0.0
    agent_version: str = ""
    reconnects: int = 0


def make_report(
    *,
    time_us: int,
    backlog_batches: int,
    backlog_bytes: int,
    rows_dropped: int,
    problem: str,
    ended: bool = False,
    stuck_call: str = "",
    interval_s: float = 0.0,
    agent_version: str = "",
    reconnects: int = 0,
) -> HealthReport:
    """Return a report of the current version, truncating texts that are too long."""
    return HealthReport(
        version=_VERSION,
        time_us=time_us,
        backlog_batches=backlog_batches,
        backlog_bytes=backlog_bytes,
        rows_dropped=rows_dropped,
        problem=problem[:PROBLEM_CHARACTERS_MAX],
        ended=ended,
        stuck_call=stuck_call[:PROBLEM_CHARACTERS_MAX],
        interval_s=interval_s,
        agent_version=agent_version[:PROBLEM_CHARACTERS_MAX],
        reconnects=reconnects,
    )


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

    numbers = (report.time_us, report.backlog_batches, report.backlog_bytes, report.rows_dropped, report.reconnects)
    longest_text = max(len(report.problem), len(report.stuck_call), len(report.agent_version))
    if report.version != _VERSION or min(numbers) < 0 or longest_text > PROBLEM_CHARACTERS_MAX:
        raise DecodeError(f"report of version {report.version} with {numbers}; this program knows version {_VERSION}")
    if not 0 <= report.interval_s <= INTERVAL_MAX_S:
        raise DecodeError(f"report with an interval of {report.interval_s} s; at most {INTERVAL_MAX_S} s are allowed")
    return report
