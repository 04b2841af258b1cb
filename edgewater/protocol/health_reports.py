"""The health report that a device sends to the bridge, with its spool backlog and its current problems.

A device reports on connect, at its interval (10 s or `send_interval_s`), when its problem changes, and when its agent
shuts down cleanly. Without a send interval, batches may take the place of unchanged reports for a minute. No row
depends on a report, so reports may be lost, duplicated or delayed.

All problems share one text (see `join_problems()`), so servers of every release show them, and a report is no larger
for a device with many failing functions.

An agent that must exit sends an exit report, whose problem is the reason (see `is_exit_problem()`). It has the usual
interval and does not set `ended`, so that the device also falls silent for servers that do not know such reports.

Limits: a report has at most MESSAGE_BYTES_MAX, and each of its texts at most PROBLEM_CHARACTERS_MAX characters.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.fixed_phrases import (
    PROBLEM_SEPARATOR,
    format_function_problem,
    format_omitted_functions,
    get_failing_function,
    split_problems,
)

_VERSION = 1
MESSAGE_BYTES_MAX = 4 * 1024
PROBLEM_CHARACTERS_MAX = 300
INTERVAL_MAX_S = 7 * 86_400

_FIRST_PROBLEM_CHARACTERS_MIN = 80
_AGENT_PROBLEM_CHARACTERS_MIN = 55


class HealthReport(msgspec.Struct, array_like=True, frozen=True):
    """A device's health report.

    `backlog_*` describe the spooled batches that are not yet durable in the log. `rows_dropped` counts from the start.
    `ended` means that the agent has stopped and is not expected back; older agents never set it. `stuck_call` begins
    with the name of a function that does not return. It is only a warning, and older servers ignore it.

    `interval_s` is the longest time until the next report or batch, or 0 if that is unknown. A device that sleeps
    between runs reports its wake period, and does not set `ended`. `agent_version` is empty if it is unknown.
    `reconnects` counts the connections after the first one since the agent started. `load_warning` is about a function
    file that starts a thread or opens a device as it loads. Older agents send none of these.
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
    load_warning: str = ""


def join_problems(problems: Iterable[str]) -> str:
    """Return one text with the problems of the agent itself, and then each "function NAME: ERROR".

    Pass the worst problem first, because it keeps the most room beside failing functions.
    """
    distinct = dict.fromkeys(part for problem in problems for part in split_problems(problem))
    of_agent = _join_agent_problems([problem for problem in distinct if not get_failing_function(problem)])
    of_functions = [problem for problem in distinct if get_failing_function(problem)]
    return PROBLEM_SEPARATOR.join(filter(None, (of_agent, *of_functions)))


def _join_agent_problems(problems: list[str]) -> str:
    """Shorten the longest problems until all fit into a report, so that a long one hides no other."""
    text = "; ".join(problems)
    width = PROBLEM_CHARACTERS_MAX
    while len(problems) > 1 and len(text) > PROBLEM_CHARACTERS_MAX and width > _AGENT_PROBLEM_CHARACTERS_MIN:
        width -= 5
        text = "; ".join(_shorten_problem(problem, width) for problem in problems)
    return text


def _shorten_problems(text: str) -> str:
    """Fit the problems into a report. Shorten the longest errors first, and count the functions that find no room."""
    problems = split_problems(text)
    if len(text) <= PROBLEM_CHARACTERS_MAX or len(problems) == 1:
        return text[:PROBLEM_CHARACTERS_MAX]

    def fit(count: int, width: int) -> str:
        parts = [_shorten_problem(problems[0], max(width, _FIRST_PROBLEM_CHARACTERS_MIN))]
        parts += [_shorten_problem(problem, width) for problem in problems[1:count]]
        if count < len(problems):
            parts.append(format_omitted_functions(len(problems) - count))
        return PROBLEM_SEPARATOR.join(parts)

    count = 1
    while count < len(problems) and len(fit(count + 1, 0)) <= PROBLEM_CHARACTERS_MAX:
        count += 1

    width = PROBLEM_CHARACTERS_MAX
    while width > 0 and len(fit(count, width)) > PROBLEM_CHARACTERS_MAX:
        width -= 5
    return fit(count, width)[:PROBLEM_CHARACTERS_MAX]


def _shorten_problem(problem: str, width: int) -> str:
    """Cut a problem to `width` characters, but keep the name of its function."""
    function = get_failing_function(problem)
    subject = format_function_problem(function, "") if function else ""
    kept = max(width - len("..."), len(subject))
    return problem if len(problem) <= kept + len("...") else problem[:kept] + "..."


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
    load_warning: str = "",
) -> HealthReport:
    """Return a report of the current version, truncating texts that are too long."""
    return HealthReport(
        version=_VERSION,
        time_us=time_us,
        backlog_batches=backlog_batches,
        backlog_bytes=backlog_bytes,
        rows_dropped=rows_dropped,
        problem=_shorten_problems(problem),
        ended=ended,
        stuck_call=stuck_call[:PROBLEM_CHARACTERS_MAX],
        interval_s=interval_s,
        agent_version=agent_version[:PROBLEM_CHARACTERS_MAX],
        reconnects=reconnects,
        load_warning=load_warning[:PROBLEM_CHARACTERS_MAX],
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
    longest_text = max(len(report.problem), len(report.stuck_call), len(report.agent_version), len(report.load_warning))
    if report.version != _VERSION or min(numbers) < 0 or longest_text > PROBLEM_CHARACTERS_MAX:
        raise DecodeError(f"report of version {report.version} with {numbers}; this program knows version {_VERSION}")
    if not 0 <= report.interval_s <= INTERVAL_MAX_S:
        raise DecodeError(f"report with an interval of {report.interval_s} s; at most {INTERVAL_MAX_S} s are allowed")
    return report
