"""Phrases that are a part of a format, because releases store or send them without a code.

Writers and readers take them from here, so the rest of each message may be reworded. Do not reword the phrases
themselves: stored data has them, and other releases look for them. New code uses an error type or a field instead.
"""

from __future__ import annotations

__all__ = [
    "LANDLOCK_DISABLED",
    "LANDLOCK_FILTERED",
    "format_name_taken",
    "format_pause",
    "format_undo",
    "is_name_taken",
    "is_pause",
    "is_undo",
]

# These are values of `landlock_problem` in a console's status.
LANDLOCK_DISABLED = "Landlock is switched off in the kernel"
LANDLOCK_FILTERED = "a filter of system calls forbids Landlock"

_PAUSED = "paused"
_UNDONE = "undone"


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
