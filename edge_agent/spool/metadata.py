"""What the makers of batches keep beside them in the spool: how far a replayed file was read, what the clock was."""

from __future__ import annotations

from collections.abc import Mapping
from sqlite3 import Connection

from edgewater.errors import RejectError

__all__ = ["read_properties", "write_properties"]


def write_properties(database: Connection, properties: Mapping[str, str | None]) -> None:
    """Write them (None: delete) in the transaction of the caller."""
    for name, value in properties.items():
        if ":" not in name:
            raise RejectError(f"property {name}: names without a colon are the spool's own")
        if value is None:
            database.execute("DELETE FROM properties WHERE name = ?", (name,))
        else:
            database.execute("INSERT OR REPLACE INTO properties VALUES (?, ?)", (name, value))


def read_properties(database: Connection, prefix: str) -> dict[str, str]:
    """Those whose names begin with `prefix`."""
    found = database.execute("SELECT name, value FROM properties").fetchall()
    return {name: value for name, value in found if ":" in name and name.startswith(prefix)}
