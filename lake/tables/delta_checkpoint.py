"""Write a Delta checkpoint in a local directory atomically and durably.

deltalake does not sync its checkpoints. After a power loss, the name could exist without its content, which makes the
table unreadable. So the checkpoint is built in a temporary folder, over symbolic links to the log's files, and then
published with `Storage.create()`. After `kill -9`, that temporary folder may be left behind.

Limits: one extra copy of the checkpoint is held in memory.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path

from lake.stores.paths import parse_record_numbers
from lake.stores.storage import Storage
from lake.tables.delta_log_cleanup import parse_checkpoint_versions

__all__ = ["make_checkpoint"]

_HINT = "_last_checkpoint"


def make_checkpoint(storage: Storage, folder: str, version: int, write: Callable[[str], None]) -> None:
    """Create a checkpoint of `version` for the table in `folder`. `write` builds it in the table at a given location.

    Raise OSError or RetryError if the storage fails.
    """
    log = f"{folder}/_delta_log"
    name = f"{version:020d}.checkpoint.parquet"
    names = storage.list(log)
    base = max((number for number in parse_checkpoint_versions(names) if number < version), default=-1)
    needed = [f"{number:020d}.json" for number in parse_record_numbers(names) if base < number <= version]
    if base >= 0:
        needed.append(f"{base:020d}.checkpoint.parquet")
    with tempfile.TemporaryDirectory(prefix="edgewater-checkpoint-") as temporary:
        temporary_log = Path(temporary, "_delta_log")
        temporary_log.mkdir()
        for file_name in needed:
            (temporary_log / file_name).symlink_to(storage.location(f"{log}/{file_name}"))
        write(temporary)
        checkpoint = (temporary_log / name).read_bytes()
        hint = (temporary_log / _HINT).read_bytes()
    storage.create(f"{log}/{name}", checkpoint, "lake.delta_checkpoint")
    # While the hint is missing, readers find the newest checkpoint by listing.
    storage.delete(f"{log}/{_HINT}")
    storage.create(f"{log}/{_HINT}", hint, "lake.delta_checkpoint")
