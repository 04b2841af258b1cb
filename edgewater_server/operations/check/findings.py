"""The result of checking a project or a part of it."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from edgewater.errors import EdgewaterError


class Findings(msgspec.Struct):
    """Messages, which start with `file:line` where that is known, and the names of what has loaded."""

    errors: list[str] = []
    warnings: list[str] = []
    notes: list[str] = []
    """What could not be checked."""
    loaded: dict[str, list[str]] = {}
    """The names by kind, such as "jobs"."""
    streams: set[str] = set()
    """The streams that the functions and mappings write."""

    def add(self, other: Findings) -> None:
        self.errors += other.errors
        self.warnings += other.warnings
        self.notes += other.notes
        self.streams |= other.streams
        for kind, names in other.loaded.items():
            self.loaded.setdefault(kind, []).extend(names)

    def add_error(self, location: str, message: str) -> None:
        """Record an error. `location` is put before a message that does not name that file."""
        file = location.rstrip("0123456789").removesuffix(":")
        is_located = not file or re.search(rf"(?<![\w.-]){re.escape(file)}\b", message)
        self.errors.append(message if is_located else f"{location}: {message}")

    @contextmanager
    def recording_error(self, location: str = "") -> Iterator[None]:
        """Record an error that ends the block, as `add_error` does."""
        try:
            yield
        except EdgewaterError as error:
            self.add_error(location, str(error))
