"""Counters of the maintenance that a process has done, for its status report.

They are not persisted. There is one entry per table, and only the last error is kept.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from edgewater.status.notices import Notice


@dataclass(frozen=True, slots=True)
class TableSize:
    """The number of a table's live files and their total size."""

    files: int
    bytes: int


@dataclass(slots=True)
class MaintenanceReport:
    """Counters since the process started.

    `last_merge_us` is in microseconds since 1970, or 0 before the first merge. Likewise, `caught_up_us` is the start
    of the latest step that found nothing to do. It is 0 again when the process becomes the leader.
    """

    elected: bool = False
    minutes_are_view: bool = False
    tables: dict[str, TableSize] = field(default_factory=dict)
    merges: int = 0
    files_merged: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    last_merge_us: int = 0
    caught_up_us: int = 0
    rows_expired: int = 0
    files_deleted: int = 0
    orphans_deleted: int = 0
    given_up: int = 0
    errors: int = 0
    last_error: str = ""
    notices: list[Notice] = field(default_factory=list)
    """The jobs for which retention waits."""
    failures: list[Notice] = field(default_factory=list)
    """The tables whose files this process keeps failing to rewrite, and why it cannot store the minutes."""
    damage: Mapping[str, str] = field(default_factory=dict)
    """The problem of each damaged file, by its path. It is replaced, never changed, because other threads read it."""

    @property
    def bytes_moved(self) -> int:
        """The sum of the bytes read and written."""
        return self.bytes_read + self.bytes_written

    def record_error(self, text: str) -> None:
        self.errors += 1
        self.last_error = text

    def to_json(self) -> dict[str, Any]:
        """Return the counters as JSON values."""
        # Copy the tables first, because the maintenance thread may add one in the meantime.
        return {
            "elected": self.elected,
            "tables": {name: {"files": size.files, "bytes": size.bytes} for name, size in dict(self.tables).items()},
            "merges": self.merges,
            "files_merged": self.files_merged,
            "bytes_read": self.bytes_read,
            "bytes_written": self.bytes_written,
            "last_merge_us": self.last_merge_us,
            "caught_up_us": self.caught_up_us,
            "rows_expired": self.rows_expired,
            "files_deleted": self.files_deleted,
            "orphans_deleted": self.orphans_deleted,
            "given_up": self.given_up,
            "errors": self.errors,
            "last_error": self.last_error,
        }
