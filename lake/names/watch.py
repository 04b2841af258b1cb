"""Check the names in a service's settings in the background, for its log and its status file."""

import logging
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from edgewater.settings.unmatched_names import UnmatchedName
from edgewater.status.periodic import PeriodicCheck
from lake.snapshots.internal_snapshot import InternalSnapshot

from .checker import READING_KINDS, NameChecker
from .references import Reference

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.names")

INTERVAL_S = 3.0


class NameWatch(PeriodicCheck):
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
        super().__init__("check the names in the settings", INTERVAL_S, _log)

    def fields(self) -> dict[str, Any]:
        """Return the fields for the status file. `warnings` is None until the first check is complete."""
        warnings = self._warnings
        return {"warnings": None if warnings is None else [asdict(warning) for warning in warnings]}

    def _check_once(self) -> None:
        snapshot = self._lake.snapshot(held=False)
        references = self._list_references(snapshot)
        # Uncommitted rows can have new readings, but no new tables, and following them costs requests.
        if any(reference.kind in READING_KINDS for reference in references):
            snapshot = self._lake.snapshot()
        warnings = self._checker.check(snapshot, references, self._get_streams())
        logged = {(warning.setting, warning.name) for warning in self._warnings or ()}
        for warning in warnings or ():
            if (warning.setting, warning.name) not in logged:
                _log.warning("%s", warning)
        self._warnings = warnings
