"""The one record for what is wrong. `status`, `up`, the console, the metrics and alarms all read it."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

Level = Literal["problem", "alert", "warning", "note"]
"""A problem keeps work from being done, and makes `status` fail. An alert is shown as a warning, but is sent like a
problem, because data is lost or at risk. A warning keeps the stack from being called well. A note needs no action."""

LOSS_REPORT_S = 3600.0
"""A single loss of data is a condition for this long."""

_SHARED_KINDS = ("control", "damage", "deployment", "device", "disk", "host", "link", "receiver", "table")
"""Such a condition stays the same when another service takes over reporting it."""
_PROCESS_KINDS = ("alert", "client", "loss", "maintenance", "thread")
"""Two services that have such a warning mean different things."""


class Condition(msgspec.Struct, frozen=True):
    """A condition, printed as `subject` and `text`: "function boiler fails: ZeroDivisionError (boiler.py:7)".

    Attributes:
        part: The service that has the condition, or that reports it.
        cause: What is wrong, such as "fails" or "silent". Unlike the text, it does not change while it lasts.
        kind: The kind of thing that has the condition, such as "step".
        name: The name of that thing. It is empty for the service itself.
        since: The Unix time at which the condition started, or None if no service knows it.
        count: How often it has happened, as text, if that is counted.
        version: The version of the failing code, or anything else on whose change `up` prints the condition again.
        at_once: Whether to print the condition immediately, because it is not transient.
        device: The affected device, if there is exactly one.
        mild: Whether the condition affects only individual devices.
        is_harmless: Whether readings arrive and alarms are checked in spite of it, so that pages stay live.
        is_single_loss: Whether it records a loss that has happened. It expires, so no rule waits for it to last.
        setting: The setting that it is about. `nearest` is the name that the user may have meant there.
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
    level: Level = "problem"
    is_single_loss: bool = False
    setting: str = ""
    nearest: str = ""
    job: str = ""
    is_harmless: bool = False

    @property
    def local_key(self) -> str:
        """The condition's identity within one status. It lacks the part, which a reader may know by another name."""
        return ":".join(filter(None, (self.kind, self.name, self.cause)))

    @property
    def key(self) -> str:
        """The condition's identity within a stack, which is the same in every report for as long as it lasts."""
        return self.local_key if self.kind in _SHARED_KINDS else f"{self.part}:{self.local_key}"

    @property
    def display_key(self) -> str:
        """The key under which it is shown once, although several workers may warn of the same table or setting."""
        return self.key if self.level == "problem" or self.kind in _PROCESS_KINDS else self.local_key

    def __str__(self) -> str:
        sentence = f"{self.subject} {self.text}" if self.subject else self.text
        return f"{sentence} ({self.count})" if self.count else sentence


def make_warning(part: str, kind: str, name: str, text: str, level: Level = "warning", **fields: Any) -> Condition:
    """Return a condition that is no problem. Its `text` is a complete sentence."""
    fields.setdefault("cause", fields.get("setting") or ("note" if level == "note" else "warning"))
    return Condition(part, "", text, kind=kind, name=name, level=level, **fields)
