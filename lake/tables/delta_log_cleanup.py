"""Which files of a table's Delta log nobody can want any more, after a Delta checkpoint.

deltalake's own `cleanup_metadata` goes by when a version was written. Whoever has pinned the newest version of a table
that was quiet for long would lose it with the next commit; here a version is kept from when another one followed it.

What is deleted in the order given here leaves no gap, wherever that ends. **Bounds**: one listing of the log; the
names come in one list.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from lake.stores.paths import numbers_in
from lake.stores.storage import Storage

__all__ = ["checkpoints_in", "expired", "written_ns"]

_CHECKPOINT = re.compile(r"(\d{20})\.checkpoint\.parquet")
_OF_VERSION = re.compile(r"(\d{20})\..+")


def written_ns(storage: Storage, folder: str) -> dict[str, int]:
    """When each file in `folder` was written, by the storage's own clock. OSError: the storage does not answer."""
    import pyarrow.fs  # what only reads has no need of it

    filesystem = storage.filesystem() or pyarrow.fs.LocalFileSystem()
    selector = pyarrow.fs.FileSelector(storage.location(folder).rpartition("://")[2])
    return {file.base_name: file.mtime_ns for file in filesystem.get_file_info(selector) if file.mtime_ns is not None}


def expired(written: Mapping[str, int], checkpoint: int, kept_s: int) -> list[str]:
    """Of the files of a log, those that no version needs which was the newest within `kept_s` before `checkpoint`, the
    newest checkpoint, was written; the oldest first."""
    now = written.get(f"{checkpoint:020d}.checkpoint.parquet")
    if now is None:
        return []  # others have gone on and cleaned it away
    # The one before the first version written since then was the newest until that came.
    recent = [name for name, at in written.items() if at > now - kept_s * 1_000_000_000]
    first = min(numbers_in(recent), default=checkpoint + 1)
    whole = max((number for number in checkpoints_in(written) if number < first), default=0)
    return sorted(name for name in written if (match := _OF_VERSION.fullmatch(name)) and int(match[1]) < whole)


def checkpoints_in(names: Iterable[str]) -> list[int]:
    """The versions that have a checkpoint, by the names in a log; not those in several parts, which others make."""
    return [int(match[1]) for name in names if (match := _CHECKPOINT.fullmatch(name))]
