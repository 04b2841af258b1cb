"""A copy of the embedded log's folder while the log runs: what a start after a loss of power would find there.

Segments only grow, go from the front, or are replaced by a compacted one; a start takes what is whole.

**Bounds**: a partition whose files go while they are copied is copied again, TRIES times.
"""

from __future__ import annotations

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from edgewater.errors import RetryError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.durable_copies import copy_database, copy_file

__all__ = ["DATABASES", "copy_log"]

DATABASES = ("offsets.sqlite", "catalog.sqlite")
TRIES = 10
_SEGMENT = re.compile(r"(\d{20})(?:\.\d+)?\.log")


def copy_log(source: Path, target: Path) -> dict[int, int]:
    """Copy the log in `source` to `target`, which is made: partition of the batches -> its first offset there."""
    target.mkdir()
    starts = {}
    for folder in sorted(path for path in source.iterdir() if path.is_dir()):
        first = _copy_partition(folder, target / folder.name)
        topic, _, partition = folder.name.rpartition("-")
        if topic == LOG_BATCHES:
            starts[int(partition)] = first
    # After the segments: what it says of producers and starts is never older than they are.
    for name in DATABASES:
        copy_database(source / name, target / name)
    with closing(sqlite3.connect(target / "catalog.sqlite")) as catalog:
        for partition, start in catalog.execute(
            "SELECT partition, offset FROM log_starts WHERE topic = ?", (LOG_BATCHES,)
        ):
            starts[partition] = max(start, starts.get(partition, 0))
    return starts


def _copy_partition(source: Path, target: Path) -> int:
    """Its first offset."""
    for _ in range(TRIES):
        target.mkdir()
        try:
            names = sorted(path.name for path in source.iterdir() if _SEGMENT.fullmatch(path.name))
            for name in names:
                copy_file(source / name, target / name)
        except FileNotFoundError:
            shutil.rmtree(target)
            if not source.exists():
                return 0  # the topic was deleted
        else:
            return int(names[0][:20]) if names else 0
    raise RetryError(f"the files of {source} go faster than they can be copied; try again")
