"""Describe a function for the agent's status file."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .process_handle import FunctionProcess

__all__ = ["describe_function"]

_STATE_WAITING_FOR_SPOOL = "waiting for the spool"


def describe_function(
    function: FunctionProcess, url: str, problem: str, predecessors: Sequence[FunctionProcess]
) -> dict[str, Any]:
    """Return the status entry. It includes the mailboxes of `predecessors`, which stay open while a file reloads."""
    declaration = function.declaration
    report = function.report
    http = {"url": url, "requests": report.calls, "errors_4xx": report.refused, "errors_5xx": report.failed}
    return {
        "name": function.label,
        **(http if declaration is not None and declaration.http else {}),
        "state": _STATE_WAITING_FOR_SPOOL if function.state == "running" and function.held_rows else function.state,
        "version": function.version.hex(),
        "starts": function.starts,
        "calls": report.calls,
        "failed": report.failed,
        "missed": function.missed_total + sum(old.missed_messages for old in predecessors),
        "values_left_out": report.left_out,
        "waiting": sum(len(owner.mailbox) for owner in (function, *predecessors) if owner.mailbox is not None),
        "trigger": declaration.trigger if declaration else "",
        "stream": declaration.stream if declaration else "",
        "rows": function.rows,
        "pid": 0 if function.process is None else function.process.pid,
        "last_error": problem,
    }
