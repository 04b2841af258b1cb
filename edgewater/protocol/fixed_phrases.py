"""Phrases that are a part of a format, because releases store or send them without a code.

Writers and readers take them from here, so the rest of each message may be reworded. Do not reword the phrases
themselves: stored data has them, and other releases look for them. New code uses an error type or a field instead.
"""

from __future__ import annotations

import re
from typing import NamedTuple

# These are values of `landlock_problem` in a console's status.
LANDLOCK_DISABLED = "Landlock is switched off in the kernel"
LANDLOCK_FILTERED = "a filter of system calls forbids Landlock"

# A stored table's query raises NO_ZONE inside DuckDB. Its progress has HAD_NO_ZONE once it is refreshed in full.
NO_ZONE = "a row's time zone is NULL; give its device or site a zone, or write coalesce(zone, 'UTC')"
HAD_NO_ZONE = "a row has had no time zone; write coalesce(zone, 'UTC')"

# The reasons of dead letters may start with these.
PARTIAL_REASON_PREFIX = "part of a message of "
REFUSED_REASON_PREFIX = "refused by "
RESULT_REASON_PREFIX = "table "

PROBLEM_SEPARATOR = " | "

_ZONE_OPTION = "(--timezone)"
_PAUSED = "paused"
_UNDONE = "undone"
_EXITS = "the agent exits: "


def format_pause(reason: str) -> str:
    """Return the problem of a derived table that is paused, as its progress and the status files store it."""
    return f"{_PAUSED}: {reason}"


def is_pause(problem: str) -> bool:
    """Return True if a derived table's problem is a pause, and not a failure."""
    return problem.startswith(_PAUSED)


def format_undo(user: str) -> str:
    """Return the reason that the controller stores for a rollout that a user has rolled back."""
    return f"{_UNDONE} by {user}"


def is_undo(reason: str) -> bool:
    """Return True if a rollout was rolled back by a user, and not after a failure."""
    return reason.startswith(_UNDONE)


def format_name_taken(device: str) -> str:
    """Return the start of the CA's refusal to enroll a second machine as `device`."""
    return f"{device} is the name of another machine"


def is_name_taken(refusal: str, device: str) -> bool:
    """Return True if the CA has refused because another machine is enrolled as `device`."""
    return format_name_taken(device) in refusal


def format_no_call_rule(caller: str) -> str:
    """Return the start of the gateway's refusal of a call that no rule allows."""
    return f"no rule of [[calls]] lets {caller}"


def is_no_call_rule(refusal: str, caller: str) -> bool:
    """Return True if the gateway has refused because no rule allows the call of `caller`."""
    return refusal.startswith(format_no_call_rule(caller))


def format_receiver_failure(receiver: str, reason: str) -> str:
    """Return an entry of `failing_receivers` in the alarm service's status."""
    return f"[to.{receiver}]: {reason}"


def parse_receiver_failure(entry: str) -> tuple[str, str] | None:
    """Return the receiver and the reason in an entry of `failing_receivers`, or None if it is malformed."""
    match = re.fullmatch(r"\[to\.(.*?)\]: (.*)", entry, re.DOTALL)
    return (match[1], match[2]) if match else None


# The notes of an import's saved plan


def format_zone_note(text: str) -> str:
    """Return a note about a time zone that the user may override."""
    return f"{text} {_ZONE_OPTION}"


def is_zone_note(note: str) -> bool:
    return note.endswith(_ZONE_OPTION)


def describe_assumed_zone(zone: str) -> str:
    """Return the end of the note that is a saved plan's only record that its zone is assumed."""
    return format_zone_note(f"they are taken as {zone}")


def is_assumed_zone_note(note: str, zone: str) -> bool:
    return note.endswith(describe_assumed_zone(zone))


# The texts of a device's health report


def format_exit_problem(reason: str) -> str:
    """Return the problem of an agent that cannot go on. A field would make every other report longer."""
    return f"{_EXITS}{reason}"


def is_exit_problem(problem: str) -> bool:
    return problem.startswith(_EXITS)


def format_function_problem(function: str, error: str) -> str:
    return f"function {function}: {error}"


def format_omitted_functions(count: int) -> str:
    """Return the last problem of a report that has no room for `count` failing functions."""
    return f"functions that fail too: {count} more"


def split_problems(text: str) -> list[str]:
    """Return the problems in a report's text. That of an older agent has at most one."""
    return re.split(r" \| (?=functions? )", text) if text else []


def get_failing_function(problem: str) -> str:
    """Return the name of the function that has the problem, or "" if it is not a function's."""
    match = re.match(r"function (.+?): ", problem)
    return match[1] if match else ""


def format_stuck_call(function: str, description: str) -> str:
    return f"{function} {description}"


def get_stuck_function(stuck_call: str) -> str:
    """Return the name of the first function in a report's `stuck_call`."""
    return stuck_call.partition(" ")[0]


# The reasons of dead letters


def format_step_prefix(step: str) -> str:
    """Return the start of a reason that continues with the step's error."""
    return f"step {step}: "


def format_traceback_prefix(step: str) -> str:
    """Return the start of a reason that continues with the step's traceback."""
    return f"step {step} raised\n"


def parse_failed_step(reason: str) -> str:
    """Return the name of the step that a reason refers to, or "" if it refers to none."""
    match = re.match(r"step (\S+)(?:: | raised\n)", reason)
    return match[1] if match else ""


def parse_step_traceback(reason: str) -> str:
    """Return what follows `format_traceback_prefix()`, or "" for any other reason."""
    match = re.match(r"step \S+ raised\n", reason)
    return reason[match.end() :] if match else ""


def format_result_prefix(table: str) -> str:
    """Return the start of the reason why `table` does not take a stateful step's result."""
    return f"{RESULT_REASON_PREFIX}{table} "


def parse_rejecting_table(reason: str) -> str:
    """Return the table that has rejected a stateful step's result, or "" if the step itself has failed."""
    match = re.match(rf"{RESULT_REASON_PREFIX}(\S+)", reason)
    return match[1] if match else ""


class MappingReason(NamedTuple):
    """The facts that replaying a mapping's dead letter needs. `precision` is that of line protocol, or ""."""

    mapping: str
    is_partial: bool
    is_refused: bool
    precision: str


def format_mapping_prefix(mapping: str) -> str:
    """Return the start of a mapping's reason. PARTIAL_REASON_PREFIX or REFUSED_REASON_PREFIX may precede it."""
    return f"mapping {mapping}: "


def parse_mapping_reason(reason: str) -> MappingReason | None:
    """Return the facts in a reason, or None if no mapping has given it."""
    match = re.match(rf"({PARTIAL_REASON_PREFIX}|{REFUSED_REASON_PREFIX})?mapping (\S+): ", reason)
    if match is None:
        return None

    prefix, mapping = match.groups()
    return MappingReason(
        mapping,
        is_partial=prefix == PARTIAL_REASON_PREFIX,
        is_refused=prefix == REFUSED_REASON_PREFIX,
        precision=find_line_precision(reason[match.end() :]),
    )


def describe_line(number: int, precision: str, more_lines: int = 0) -> str:
    """Return the start of the reason why a line of line protocol is rejected, which keeps its precision."""
    description = f"line {number}"
    if more_lines:
        description += f" and {more_lines} more"
    if precision:
        description += f", precision {precision}"
    return f"{description}: "


def find_line_precision(reason: str) -> str:
    """Return the precision that `describe_line()` was given, or "" if the reason has none."""
    match = re.match(r"line \d+(?: and \d+ more)?, precision (ns|n|us|u|ms|s|m|h): ", reason)
    return match[1] if match else ""


def was_too_new(reason: str) -> bool:
    """Return True if an old default job gave `reason` for a batch with children, arrays or bytes."""
    return re.match(r"body of version 3; |column .* has type number [678]; ", reason, re.DOTALL) is not None
