"""Copy the embedded log's directory while the server is running.

The copy is equivalent to what a power loss would leave. That is enough, because segments only grow, are deleted from
the front or are replaced by a compacted segment, and recovery keeps every complete batch. The copy is recovered at
once, which verifies every checksum.

The records of the status topic are left out, since they describe processes that a restore does not bring back.

Limits: if a segment is deleted during the copy, its partition is copied again, up to MAX_ATTEMPTS times in total.
"""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from edgewater.errors import RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES, LOG_STATUS
from edgewater.system.files.durable_copies import copy_database, copy_file
from edgewater_server.stack_files.manifest import LOG_DATABASES

from .damage import describe_damage, format_repair_advice
from .recovery import recover_partition
from .segment import list_damaged_offsets
from .synced_offset import load_synced_offset, store_synced_offset

MAX_ATTEMPTS = 10
_SEGMENT = re.compile(r"(\d{20})(?:\.\d+)?\.log")


def copy_log(source: Path, target: Path) -> dict[int, int]:
    """Copy the log from `source` into the new directory `target`.

    Return the first offset in the copy for each partition of the batches topic. Raise StopError if the log is
    damaged.
    """
    target.mkdir()
    synced_offsets = {}
    for folder in sorted(path for path in source.iterdir() if path.is_dir()):
        if folder.name.rpartition("-")[0] != LOG_STATUS:
            synced_offsets[folder.name] = load_synced_offset(folder)
            _copy_partition(folder, target / folder.name)

    # Copy the databases last, so that their producer ids and log start offsets are never older than the segments.
    for name in LOG_DATABASES:
        copy_database(source / name, target / name)
    with closing(sqlite3.connect(target / "catalog.sqlite")) as catalog:
        topics = dict(catalog.execute("SELECT name, partitions FROM topics"))
        log_starts = dict(catalog.execute("SELECT topic || '-' || partition, offset FROM log_starts"))

    for name, synced_offset in synced_offsets.items():
        required = range(log_starts.get(name, 0), synced_offset)
        if required and name.rpartition("-")[0] in topics:
            _verify_partition(source / name, target / name, required)
    return {number: log_starts.get(f"{LOG_BATCHES}-{number}", 0) for number in range(topics.get(LOG_BATCHES, 0))}


def _verify_partition(source: Path, copy: Path, required: range) -> None:
    """Raise StopError unless the copy has the `required` offsets intact."""
    store_synced_offset(copy, required.stop)
    segments = recover_partition(copy, required.start).segments
    segments[-1].close()
    if damaged := list_damaged_offsets(segments, required.start):
        problem = describe_damage(source, damaged[0])
        raise StopError(f"no backup was made, because {problem}; {format_repair_advice(source.parent)}")

    # Recovery does not sync the other files that it writes, and a restored log writes them again.
    for path in list(copy.iterdir()):
        if not _SEGMENT.fullmatch(path.name):
            path.unlink()


def _copy_partition(source: Path, target: Path) -> None:
    """Copy the segment files of one partition."""
    for _ in range(MAX_ATTEMPTS):
        target.mkdir()
        try:
            names = sorted(path.name for path in source.iterdir() if _SEGMENT.fullmatch(path.name))
            for name in names:
                copy_file(source / name, target / name)
        except FileNotFoundError:
            shutil.rmtree(target)
            if not source.exists():
                return  # the topic was deleted
        else:
            return
    raise RetryError(f"the files of {source} are deleted faster than they can be copied; try again")
