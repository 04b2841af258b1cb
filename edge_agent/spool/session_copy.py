"""Copy the producer sessions of one spool into another spool of the same device.

Guarantees: messages keep their epochs, seqs and bytes, so deduplication recognizes those that were already sent.
Copying again replaces the earlier copy.
"""

from __future__ import annotations

from sqlite3 import Connection

_SELECT_MESSAGES = "SELECT epoch, seq_first, seq_last, kind, stream, rows, crc32, message FROM messages ORDER BY id"
_SELECT_LAST_CREATED = "SELECT value FROM properties WHERE name = 'last_created_s'"
_INSERT_MESSAGE = """
    INSERT INTO messages (epoch, seq_first, seq_last, kind, stream, rows, crc32, message)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?)
"""


def copy_sessions(source: Connection, target: Connection) -> None:
    """Copy all sessions with their messages, and the ledger, in the caller's transaction of `target`."""
    for epoch, priority, watermark in source.execute("SELECT epoch, priority, watermark FROM epochs"):
        target.execute("DELETE FROM messages WHERE epoch = ?", (epoch,))
        target.execute("INSERT OR REPLACE INTO epochs VALUES (?, ?, ?)", (epoch, priority, watermark))
    target.executemany(_INSERT_MESSAGE, source.execute(_SELECT_MESSAGES))

    ledger = source.execute("SELECT epoch, seq, message FROM ledger")
    target.executemany("INSERT OR REPLACE INTO ledger VALUES (?, ?, ?)", ledger)

    # Deleted sessions count too, because each new epoch must be later than all that were used.
    times = [int(row[0]) for database in (source, target) for row in database.execute(_SELECT_LAST_CREATED)]
    if times:
        target.execute("INSERT OR REPLACE INTO properties VALUES ('last_created_s', ?)", (max(times),))
