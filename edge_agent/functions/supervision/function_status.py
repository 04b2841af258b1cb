"""Describe a function for the agent's status file."""

from __future__ import annotations

import os
from collections.abc import Sequence

from edgewater.protocol.fixed_phrases import format_stuck_call
from edgewater.status.agent import FunctionEntry
from edgewater.status.notices import Notice
from edgewater.text.units import format_duration

from .process_handle import FunctionProcess

_STATE_WAITING_FOR_SPOOL = "waiting for the spool"


def describe_stuck_call(function: FunctionProcess) -> str:
    """Return a text such as "weight has not returned for 4 min (scale.py:6)", or "" if no call is stuck."""
    if not function.stuck_s:
        return ""
    place = function.call_place or os.path.basename(function.path)
    return format_stuck_call(function.name, f"has not returned for {format_duration(function.stuck_s)} ({place})")


def list_hints(functions: Sequence[FunctionProcess]) -> list[Notice]:
    """Return the advice on functions' keys. It is no warning, because a reading may have such a name on purpose."""
    return [
        Notice(level="note", kind="function", name=function.name, text=f"function {function.name}: {hint}")
        for function in functions
        if (hint := function.report.hint)
    ]


def _describe_state(function: FunctionProcess) -> str:
    if function.stuck_s:
        return "stuck"
    if function.state == "running" and function.held_rows:
        return _STATE_WAITING_FOR_SPOOL
    return function.state


def describe_function(
    function: FunctionProcess, url: str, problem: str, predecessors: Sequence[FunctionProcess]
) -> FunctionEntry:
    """Return the status entry. It includes the mailboxes of `predecessors`, which stay open while a file reloads."""
    declaration = function.declaration
    report = function.report
    entry: FunctionEntry = {
        "name": function.label,
        "state": _describe_state(function),
        "version": function.version.hex(),
        "starts": function.starts,
        "calls": report.calls,
        "failed": report.failed,
        "calls_with_rows": report.calls_with_rows,
        "missed": function.missed_total + sum(old.missed_messages for old in predecessors),
        "values_left_out": report.left_out,
        "waiting": sum(len(owner.mailbox) for owner in (function, *predecessors) if owner.mailbox is not None),
        "trigger": declaration.trigger if declaration else "",
        "stream": declaration.stream if declaration else "",
        "rows": function.rows,
        "pid": 0 if function.process is None else function.process.pid,
        "last_error": problem,
        "stuck_call": describe_stuck_call(function),
    }

    if declaration is not None and declaration.http:
        entry |= {"url": url, "requests": report.calls, "errors_4xx": report.refused, "errors_5xx": report.failed}
    return entry
