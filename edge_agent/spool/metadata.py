"""Key-value properties that are stored with the batches in the spool, the device's on-disk queue.

Examples are the position reached in a replayed file and the state of the clock.
"""

from __future__ import annotations

from collections.abc import Mapping
from sqlite3 import Connection

from edgewater.errors import RejectError


def write_properties(database: Connection, properties: Mapping[str, str | None]) -> None:
    """Write properties in the caller's transaction. A value of None deletes the property."""
    for name, value in properties.items():
        if ":" not in name:
            raise RejectError(f"property {name}: names without a colon are the spool's own")
        if value is None:
            database.execute("DELETE FROM properties WHERE name = ?", (name,))
        else:
            database.execute("INSERT OR REPLACE INTO properties VALUES (?, ?)", (name, value))


def read_properties(database: Connection, prefix: str) -> dict[str, str]:
    """Return the producers' properties whose names start with `prefix`."""
    rows = database.execute("SELECT name, value FROM properties").fetchall()
    return {name: value for name, value in rows if ":" in name and name.startswith(prefix)}
