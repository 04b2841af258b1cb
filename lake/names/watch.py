"""Check the names in a service's settings in the background, for its log and its status file."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Self

from edgewater.errors import EdgewaterError
from edgewater.settings.unmatched_names import UnmatchedName
from lake.internal_snapshot import InternalSnapshot

from .checker import READING_KINDS, NameChecker
from .references import Reference

if TYPE_CHECKING:
    from lake.commits import Commits

__all__ = ["NameWatch"]

_log = logging.getLogger("edgewater.names")

INTERVAL_S = 3.0
_CLOSE_S = 1.0


class NameWatch:
    """A thread that checks every INTERVAL_S, so that a slow lake delays neither rows nor alarms.

    `list_references` returns the names that the settings use now. `get_streams` returns the streams that the service
    has seen in the message log.
    """

    def __init__(
        self,
        lake: Commits,
        list_references: Callable[[InternalSnapshot], Sequence[Reference]],
        get_streams: Callable[[], frozenset[str]] = frozenset,
    ) -> None:
        self._lake = lake
        self._list_references = list_references
        self._get_streams = get_streams
        self._checker = NameChecker()
        self._warnings: list[UnmatchedName] | None = None
        self._error = ""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="names", daemon=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def close(self) -> None:
        """Stop the thread."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(_CLOSE_S)

    def fields(self) -> dict[str, Any]:
        """Return the fields for the status file. `warnings` is None until the first check is complete."""
        warnings = self._warnings
        return {"warnings": None if warnings is None else [asdict(warning) for warning in warnings]}

    def check(self) -> None:
        """Check once and log each new warning. If the lake cannot be read, the last result stays."""
        try:
            snapshot = self._lake.snapshot(held=False)
            references = self._list_references(snapshot)
            # Uncommitted rows can have new readings, but no new tables, and following them costs requests.
            if any(reference.kind in READING_KINDS for reference in references):
                snapshot = self._lake.snapshot()
            warnings = self._checker.check(snapshot, references, self._get_streams())
        except (EdgewaterError, OSError) as error:
            if str(error) != self._error:
                _log.warning("cannot check the names in the settings: %s", error)
            self._error = str(error)
            return
        logged = {(warning.setting, warning.name) for warning in self._warnings or ()}
        for warning in warnings or ():
            if (warning.setting, warning.name) not in logged:
                _log.warning("%s", warning)
        self._warnings = warnings
        self._error = ""

    def _run(self) -> None:
        while not self._stopping.is_set():
            self.check()
            self._stopping.wait(INTERVAL_S)
