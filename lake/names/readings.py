"""Find out which readings a table has, at a cost that does not grow with its history.

Limits: only the newest FILES_MAX files are searched, each of them once, FILES_PER_SEARCH in one call. Nothing is read
after every requested name has been found.
"""

import logging
from collections.abc import Collection

import pyarrow as pa

from edgewater.errors import EdgewaterError
from lake.query.caches.distinct_values import distinct_values
from lake.snapshots.internal_snapshot import InternalSnapshot

_log = logging.getLogger("edgewater.names")

FILES_MAX = 256
FILES_PER_SEARCH = 32
NAMES_MAX = 2000
"""This many names are remembered as suggestions. The names that settings use do not count against the limit."""


class ReadingNames:
    """The names that were seen so far in `readings` or `readings_text`."""

    def __init__(self, table: str, requested: set[str]) -> None:
        self._table = table
        self._requested = requested
        self._searched: set[str] = set()
        self.names: set[str] = set()
        self.has_unread_files = False
        self.is_partial = False
        """Whether the table has older files that are not searched."""
        self.error = ""
        """Why the last search failed. While it is set, it is unknown whether a name exists."""

    def search(self, snapshot: InternalSnapshot) -> None:
        """Add the names in the uncommitted rows and in the next files that have not been read."""
        files = snapshot.files(self._table)
        newest = files[:FILES_MAX]
        self.is_partial = len(files) > FILES_MAX
        self._searched.intersection_update(newest)
        unread = [file for file in newest if file not in self._searched]
        batch = unread[:FILES_PER_SEARCH]
        relation = snapshot.relation_with_files(self._table, batch)
        uncommitted = None if relation.rows is None else relation.rows["name"]
        try:
            names = distinct_values(batch, relation.filesystem, uncommitted, keep=False)
        except (EdgewaterError, OSError, pa.ArrowException) as error:
            if not self.error:
                _log.warning("cannot check the names of readings in table %s: %s", self._table, error)
            self.error = repr(error)
            self.has_unread_files = False
            return
        self._searched.update(batch)
        self.error = ""
        self.has_unread_files = len(unread) > len(batch)
        self._remember(names)

    def _remember(self, names: Collection[str]) -> None:
        self.names.update([name for name in names if name not in self.names][: max(0, NAMES_MAX - len(self.names))])
        self.names.update(self._requested.intersection(names))
