"""Remove what the importer has of an erased device: copies of its rows, unsent rows, and cells that plans quote.

`devices erase` runs this module as a program, with the store's folder and the device as arguments.

Guarantees: every step can be repeated, so erasing again completes the work after a crash.

Limits: the store is rewritten, which takes free disk space of up to twice its size.
"""

from __future__ import annotations

import shutil
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from edgewater.errors import StopError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import check_device_or_child

from .import_store import ImportRecord, ImportStore
from .row_changes import RowChanges


def _erase_device(folder: Path, device: str) -> None:
    with closing(ImportStore(folder)) as store:
        RowChanges(store).forget_deleted_rows()
        with store.transaction():
            # The rest of an interrupted import would bring the device back.
            store.execute("DELETE FROM bodies WHERE id IN (SELECT id FROM blocks WHERE device = ?)", (device,))
            for table in ("blocks", "waiting", "deletions", "sessions"):
                store.execute(f"DELETE FROM {table} WHERE device = ?", (device,))  # noqa: S608 - fixed names
            _remove_quoted_cells(store, device)
        with suppress(FileNotFoundError):
            shutil.rmtree(folder / "devices" / device)
        # Free pages still have the rows that passed through the backlog, and backups copy those pages too.
        store.execute("VACUUM")
        store.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def _remove_quoted_cells(store: ImportStore, device: str) -> None:
    """Remove the remarks about each file that may have had the device's rows. They give cells as examples."""
    for file_id, encoded in store.execute("SELECT id, file FROM files").fetchall():
        record = msgspec.json.decode(encoded, type=prepare_type(ImportRecord))
        if record.device == device or record.plan.device_index is not None:
            record = replace(record, plan=replace(record.plan, notes=(), left_out=()))
            store.execute("UPDATE files SET file = ? WHERE id = ?", (msgspec.json.encode(record), file_id))


if __name__ == "__main__":
    try:
        _erase_device(Path(sys.argv[1]), check_device_or_child(sys.argv[2]))
    except (StopError, OSError, sqlite3.Error) as error:
        sys.exit(str(error))
