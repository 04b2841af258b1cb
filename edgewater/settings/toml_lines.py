"""Find the line of each key of a valid TOML text.

`tomllib` does not report positions. It is therefore given one statement at a time, which is a table's header or a key
with its value. A statement is the fewest lines that it accepts, so text in a multi-line string is not taken for a key.

Limits: within a value of several lines, a key gets the first line that has its name.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from typing import Any

KeyPath = tuple[str | int, ...]
"""The keys that lead to a value. An integer is an index into an array."""

_MAY_END_VALUE = re.compile(r"""(?:[\]}]|"{3}|'{3})\s*(?:#.*)?$""")


class KeyLines:
    """The lines of all keys of one text."""

    def __init__(self, text: str) -> None:
        self._lines = [f"{line}\n" for line in text.split("\n")]
        self._statements: dict[KeyPath, range] = {}
        """The indexes of the lines of the first statement that has each key."""
        self._last_entries: dict[KeyPath, int] = {}
        """The index of the latest table of each array of tables."""

        table: KeyPath = ()
        for span, values in _parse_statements(self._lines):
            if self._lines[span.start].lstrip().startswith("["):
                table = self._enter_table(values)
                paths = [table[:length] for length in range(1, len(table) + 1)]
            else:
                paths = _list_paths(table, values)
            for path in paths:
                self._statements.setdefault(path, span)

    def _enter_table(self, header: Any) -> KeyPath:
        """Return the path of the table that a parsed header begins."""
        path: KeyPath = ()
        while header and isinstance(header, dict):
            [(name, header)] = header.items()
            path = (*path, name)
            if isinstance(header, list):
                self._last_entries[path] = self._last_entries.get(path, -1) + 1
            if path in self._last_entries:
                path = (*path, self._last_entries[path])
        return path

    def find(self, path: KeyPath) -> int | None:
        """Return the number of the key's line, counted from 1, or None if the text does not have the key."""
        span = self._statements.get(path)
        if span is None:
            return None

        name = next(key for key in reversed(path) if isinstance(key, str))
        pattern = re.compile(rf"""(?:^|[\s.{{,\["']){re.escape(name)}["']?\s*[=.\]]""")
        return next((index for index in span if pattern.search(self._lines[index])), span.start) + 1


def _parse_statements(lines: list[str]) -> Iterator[tuple[range, dict[str, Any]]]:
    """Yield the indexes of each statement's lines, and what it gives when it is parsed alone."""
    start = 0
    for index, line in enumerate(lines):
        # Without this, a long array would be parsed again for each of its lines.
        if index > start and not _MAY_END_VALUE.search(line):
            continue
        try:
            values = tomllib.loads("".join(lines[start : index + 1]))
        except (ValueError, RecursionError):
            continue  # The value goes on in the next line.
        yield range(start, index + 1), values
        start = index + 1


def _list_paths(table: KeyPath, values: dict[str, Any]) -> list[KeyPath]:
    """Return the path of everything in `values`, at any depth."""
    paths = []
    pending: list[tuple[KeyPath, Any]] = [(table, values)]
    while pending:
        parent, container = pending.pop()
        for key, value in container.items() if isinstance(container, dict) else enumerate(container):
            paths.append((*parent, key))
            if isinstance(value, (dict, list)):
                pending.append((paths[-1], value))
    return paths
