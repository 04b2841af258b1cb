"""A Delta checkpoint of a table in a directory, which appears whole and durable or not at all.

deltalake writes one without syncing it: after a loss of power in that moment its name may be there and its content not,
and nobody can read the table any more. So it is made beside the lake, over links to the versions' files, and published
as everything else is.

**Delivery**: see `Storage.create`. After `kill -9` a folder of links may stay among the temporary files of the machine.
**Bounds**: the checkpoint is held in memory once more."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path

from lake.stores.paths import numbers_in
from lake.stores.storage import Storage
from lake.tables.delta_log_cleanup import checkpoints_in

__all__ = ["make_checkpoint"]

_HINT = "_last_checkpoint"


def make_checkpoint(storage: Storage, folder: str, version: int, write: Callable[[str], None]) -> None:
    """Make one of `version` of the table in `folder`; `write` makes it in the table at a location. OSError; RetryError
    from storage."""
    log = f"{folder}/_delta_log"
    name = f"{version:020d}.checkpoint.parquet"
    names = storage.list(log)
    base = max((number for number in checkpoints_in(names) if number < version), default=-1)
    needed = [f"{number:020d}.json" for number in numbers_in(names) if base < number <= version]
    if base >= 0:
        needed.append(f"{base:020d}.checkpoint.parquet")
    with tempfile.TemporaryDirectory(prefix="edgewater-checkpoint-") as made:
        beside = Path(made, "_delta_log")
        beside.mkdir()
        for each in needed:
            (beside / each).symlink_to(storage.location(f"{log}/{each}"))
        write(made)
        checkpoint, hint = (beside / name).read_bytes(), (beside / _HINT).read_bytes()
    storage.create(f"{log}/{name}", checkpoint, "lake.delta_checkpoint")
    # Without one, readers look for the newest themselves.
    storage.delete(f"{log}/{_HINT}")
    storage.create(f"{log}/{_HINT}", hint, "lake.delta_checkpoint")
