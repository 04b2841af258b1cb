"""Warn about streams in `stream_priorities` and `@on_stream` that no function of this device writes.

The warnings are those of `edgewater.settings.unmatched_names`. Functions declare their streams, so no row has
to arrive first.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from dataclasses import asdict
from typing import cast

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.settings.unmatched_names import WARNINGS_MAX, UnmatchedName, find_nearest, list_examples
from edgewater.status.base import UnmatchedNameEntry

from .functions.api import FunctionDeclaration

_log = logging.getLogger("edgewater.agent")


class StreamNameChecker:
    """Compares the streams that settings and functions name with the streams that functions write."""

    def __init__(self, device: str, prioritized: Collection[str]) -> None:
        self._device = device
        self._prioritized = prioritized
        self._functions: list[tuple[str, FunctionDeclaration]] = []
        self._warnings: list[UnmatchedName] | None = None

    def check(self, functions: Iterable[tuple[str, FunctionDeclaration | None]]) -> list[UnmatchedNameEntry] | None:
        """Return the warnings for the status file, and log new ones. While a function loads, the last result stays."""
        functions = list(functions)
        loaded = [(name, declaration) for name, declaration in functions if declaration is not None]
        if len(loaded) == len(functions) and (loaded != self._functions or self._warnings is None):
            previous = self._warnings or []
            self._functions = loaded
            self._warnings = self._find_unmatched()
            for warning in self._warnings:
                if warning not in previous:
                    _log.warning("%s", warning)
        return (
            None
            if self._warnings is None
            else [cast("UnmatchedNameEntry", asdict(warning)) for warning in self._warnings]
        )

    def _find_unmatched(self) -> list[UnmatchedName]:
        written = {declaration.stream for _, declaration in self._functions}
        if READINGS in written:
            written.add(READINGS_TEXT)
        named = [("[agent] stream_priorities", stream) for stream in self._prioritized]
        named += [(f"function {name}", declaration.reads) for name, declaration in self._functions if declaration.reads]
        unmatched = [(setting, stream) for setting, stream in named if stream not in written]
        return [
            UnmatchedName(
                f"{setting} on {self._device}",
                "stream",
                stream,
                "no function of this device writes",
                find_nearest(stream, written),
                list_examples(written),
            )
            for setting, stream in unmatched[:WARNINGS_MAX]
        ]
