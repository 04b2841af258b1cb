"""The guard: a text file in each table's folder that makes plain Parquet readers fail instead of giving wrong rows.

The folder also has replaced and uncommitted files, and only the Delta log tells them from the live ones. The guard's
name ends in `.parquet` and sorts before every data file, so a reader of the folder opens it first. No Delta log names
it, so Delta readers ignore it. It is never deleted.
"""

import logging

from edgewater.errors import RetryError
from lake.stores import paths
from lake.stores.storage import Storage

# Polars' error does not name the file, so the text has to be enough for someone who finds it in the folder.
GUARD_TEXT = b"""\
This folder is a Delta table. Beside the table's files, it has replaced and uncommitted ones, so reading it as plain
Parquet would give wrong results. This file makes such a read fail. Use one of these instead:

    edgewater.open("edgewater-data").query("FROM readings").df()
    polars.scan_delta("edgewater-data/lake/tables/readings")
    edgewater query "FROM readings" --output readings.parquet
"""

_log = logging.getLogger("edgewater.lake")


def add_guard(storage: Storage, folder: str) -> bool:
    """Create the guard in a table's existing `folder`, unless it is there. Return False if the storage has failed.

    Such a failure must stop neither a commit nor the deletions that relieve a full disk. The next vacuum tries again.
    """
    path = f"{folder}/{paths.GUARD}"
    try:
        if storage.size(path) is None:
            storage.create(path, GUARD_TEXT, "lake.guard")
    except RetryError as error:
        _log.info("%s gets its guard against plain Parquet readers later: %s", folder, error)
        return False
    return True
