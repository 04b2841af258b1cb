"""The result of checking a project or a part of it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from edgewater.errors import EdgewaterError

__all__ = ["Findings"]


class Findings(msgspec.Struct):
    """Messages, which start with `file:line` where that is known, and the names of what has loaded."""

    errors: list[str] = []
    warnings: list[str] = []
    notes: list[str] = []
    """What could not be checked."""
    loaded: dict[str, list[str]] = {}
    """The names by kind, such as "jobs"."""

    def add(self, other: Findings) -> None:
        self.errors += other.errors
        self.warnings += other.warnings
        self.notes += other.notes
        for kind, names in other.loaded.items():
            self.loaded.setdefault(kind, []).extend(names)

    @contextmanager
    def recording_error(self, location: str = "") -> Iterator[None]:
        """Record an error that ends the block. `location` is put before a message that does not name that file."""
        try:
            yield
        except EdgewaterError as error:
            file = location.rstrip("0123456789").removesuffix(":")
            self.errors.append(str(error) if file in str(error) else f"{location}: {error}")
