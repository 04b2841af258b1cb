"""Read the import store without its lock, to list the imports, or to preview one as it would be read."""

from __future__ import annotations

import logging
import sqlite3
from contextlib import closing
from pathlib import Path

from edgewater.protocol.import_folders import STORE_NAME

from .import_store import ImportStore

_log = logging.getLogger("edgewater.import")

_COPIED_ROWS = dict.fromkeys(("devices", "files", "imports", "replacements", "deletions", "waiting"), "1") | {
    "blocks": "role = 'queued'"
}
"""The condition for each table's rows that planning and `is_unfinished()` need."""


class PreviewStore(ImportStore):
    """A copy in memory of the store in `directory`, without its rows. It does not wait for a running import."""

    def __init__(self, directory: Path, *, is_required: bool = False) -> None:
        """If the store cannot be read, the copy is empty, unless it `is_required`. That raises StopError."""
        self.path = directory / STORE_NAME
        self._database = sqlite3.connect(":memory:", isolation_level=None)
        try:
            if self.path.exists():
                self._copy_tables()
        except (OSError, sqlite3.Error) as error:
            if is_required:
                self.close()
                raise self._to_stop_error(error) from None
            self._database.rollback()
            _log.warning("the import may differ from this preview, because %s cannot be read: %s", self.path, error)
        self._initialize_database()

    def _copy_tables(self) -> None:
        with closing(sqlite3.connect(self.path, isolation_level=None)) as original:
            original.execute("BEGIN")
            self.execute("BEGIN")
            tables = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
            for table, definition in original.execute(tables):
                self.execute(definition)
                if table in _COPIED_ROWS:
                    names = [name for _, name, *_ in original.execute(f"PRAGMA table_info({table})")]
                    columns = ", ".join("x''" if name == "body" else name for name in names)
                    rows = original.execute(f"SELECT {columns} FROM {table} WHERE {_COPIED_ROWS[table]}")  # noqa: S608 - fixed names
                    placeholders = ", ".join("?" for _ in rows.description)
                    insert = f"INSERT INTO {table} VALUES ({placeholders})"  # noqa: S608 - a fixed name
                    self._database.executemany(insert, rows)

            (version,) = original.execute("PRAGMA user_version").fetchone()
            self.execute(f"PRAGMA user_version = {version}")
            self.execute("COMMIT")

    def close(self) -> None:
        self._database.close()
