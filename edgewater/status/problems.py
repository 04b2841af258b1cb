"""A problem: a condition that holds now, and that keeps some work from being done."""

from __future__ import annotations

import msgspec

__all__ = ["Problem"]

_SHARED_KINDS = ("deployment", "device", "disk", "receiver", "table")
"""Such a problem stays the same when another service takes over reporting it."""


class Problem(msgspec.Struct, frozen=True):
    """A problem, printed as `subject` and `text`: "function boiler fails: ZeroDivisionError (boiler.py:7)".

    Attributes:
        part: The service that has the problem, or that reports it.
        cause: What is wrong, such as "fails" or "silent". Unlike the text, it does not change while the problem lasts.
        kind: The kind of thing that has the problem, such as "step".
        name: The name of that thing. It is empty for the service itself.
        since: The Unix time at which the problem started, or None if no service knows it.
        count: How often it has happened, as text, if that is counted.
        version: The version of the failing code.
        at_once: Whether to print the problem immediately, because it is not transient.
        device: The affected device, if there is exactly one.
        mild: Whether the problem affects only individual devices.
    """

    part: str
    subject: str
    text: str
    cause: str
    kind: str = "service"
    name: str = ""
    since: float | None = None
    count: str = ""
    version: str = ""
    at_once: bool = False
    device: str = ""
    mild: bool = False

    @property
    def local_key(self) -> str:
        """The problem's identity within one status. It lacks the part, which a reader may know by another name."""
        return ":".join(filter(None, (self.kind, self.name, self.cause)))

    @property
    def key(self) -> str:
        """The problem's identity within a stack, which is the same in every report for as long as it lasts."""
        return self.local_key if self.kind in _SHARED_KINDS else f"{self.part}:{self.local_key}"

    def __str__(self) -> str:
        return f"{self.subject} {self.text}" + (f" ({self.count})" if self.count else "")
