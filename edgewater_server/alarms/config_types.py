"""What a settings file declares: alarms, receivers, and results that go out."""

from __future__ import annotations

import fnmatch
import functools
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Literal

from edgewater.errors import StopError
from edgewater.text.tables import escaped

from .schedules import Hours

__all__ = ["FIELD", "REFERENCES", "Alarm", "Chosen", "Known", "Receiver", "Result", "filled", "secret", "shown"]

REFERENCES = ("env:", "file:")
FIELD = re.compile(r"\{([\w.]+)\}")
_FIELD_CHARACTERS_MAX = 200

Known = Callable[[str], Mapping[str, str]]
"""What the register has of a device."""


def secret(reference: str) -> str:
    """What `env:NAME` or `file:PATH` leads to; any other text is itself. StopError, which names no secret."""
    kind, _, place = reference.partition(":")
    if f"{kind}:" not in REFERENCES:
        return reference
    if kind == "env":
        if place not in os.environ:
            raise StopError(f"there is no environment variable {place}; set it where the alarms run")
        return os.environ[place]
    try:
        return Path(place).expanduser().read_text("utf-8").strip()
    except OSError as error:
        raise StopError(f"{place} cannot be read: {error.strerror}") from None


def shown(text: str) -> str:
    """Text of others as a field of a message."""
    return escaped(text)[:_FIELD_CHARACTERS_MAX]


def filled(pattern: str, fields: Mapping[str, str], cleaned: Callable[[str], str] = shown) -> str:
    """`pattern` with each `{field}` that there is; what is filled in is not looked at again."""
    return FIELD.sub(lambda found: cleaned(fields[found[1]]) if found[1] in fields else found[0], pattern)


@functools.cache
def _matches(patterns: tuple[str, ...]) -> Callable[[str], object]:
    return re.compile("|".join(map(fnmatch.translate, patterns))).match


@dataclass(frozen=True, slots=True)
class Chosen:
    """Devices by patterns for `device`, `site` and `label.NAME`, all of which must fit."""

    patterns: tuple[tuple[str, tuple[str, ...]], ...] = ()

    def __call__(self, device: str, known: Mapping[str, str]) -> bool:
        """Whether `device`, of which the register has `known`, is one of them."""
        return all(_matches(any_of)(device if key == "device" else known.get(key, "")) for key, any_of in self.patterns)

    @property
    def named(self) -> set[str]:
        """The devices that are written out."""
        return {name for name in dict(self.patterns).get("device", ()) if not re.search(r"[*?\[]", name)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm:
    """One of `[[alarms]]`, or Edgewater's `own`; docs/alarms.md has the meaning of each."""

    name: str
    kind: Literal["limit", "silence", "asked", "own"]
    to: tuple[str, ...]
    severity: str = "warning"
    watches: Chosen = field(default_factory=Chosen)
    reading: str = ""
    text: str = ""
    hold_s: float = 0.0
    ends_after_s: float = 0.0
    hours: Hours | None = None
    above: float | None = None
    below: float | None = None
    registered: tuple[str, ...] = ()
    """Which of the device's own limits count: `high`, `low`."""
    ends_below: float | None = None
    ends_above: float | None = None
    times: tuple[int, int] | None = None
    holds: bool = False
    silent_s: float | None = None
    """None: longer than usual."""
    together: str = "site"
    sql: str = ""
    every_s: float = 60.0
    condition: str = ""
    """In words."""

    def for_device(self, known: Mapping[str, str]) -> Alarm:
        """With the limits that the register has of a device."""
        if not self.registered:
            return self
        own = {name: float(text) for name in self.registered if (text := known.get(f"{self.reading}.{name}"))}
        return replace(self, above=own.get("high", self.above), below=own.get("low", self.below), registered=())

    def counts_at(self, at: datetime) -> bool:
        """Whether the time is within its hours."""
        return self.hours is None or at in self.hours

    def beyond(self, value: float) -> float | None:
        """The limit that `value` is beyond; None: it is not."""
        if self.above is not None and value > self.above:
            return self.above
        return self.below if self.below is not None and value < self.below else None

    def is_over(self, value: float) -> bool:
        """Whether `value` ends it."""
        return (
            self.beyond(value) is None
            and (self.ends_below is None or value <= self.ends_below)
            and (self.ends_above is None or value >= self.ends_above)
        )


@dataclass(frozen=True, slots=True)
class Receiver:
    """One of `[to.NAME]`: where its messages go, as its `kind` has it, and how many an hour at most (0: all)."""

    name: str
    kind: str
    places: tuple[str, ...]
    per_hour: int = 0
    secret: str = ""
    server: str = ""
    text: str = ""
    over: str = ""
    """In place of JSON: what is published when an alarm begins, and when none lasts any more."""
    json: Mapping[str, Any] | None = None
    quiet: Hours | None = None
    keep_s: float = 86_400.0

    @property
    def is_person(self) -> bool:
        """Somebody who reads, for whom messages are joined."""
        return self.kind in ("mail", "chat")


@dataclass(frozen=True, slots=True)
class Result:
    """One of `[[results]]`, for one of its receivers."""

    table: str
    receiver: str
    where: str
