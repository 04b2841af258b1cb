"""Decide which files of a table's Delta log can be deleted after a Delta checkpoint.

deltalake's `cleanup_metadata` expires a version by when it was written. A reader of a table that was idle for a long
time would then lose its version at the next commit. Here a version's retention time starts when the next version is
written.

Guarantees: deleting the files in the returned order leaves no gap, wherever it is interrupted.

Limits: the Delta log is listed once, and all its names are held in memory.
"""

import re
from collections.abc import Collection, Iterable, Mapping

from lake.stores.paths import parse_record_numbers
from lake.stores.storage import Storage
from lake.transaction_log.clock_jumps import GAP_US_MAX

_CHECKPOINT = re.compile(r"(\d{20})\.checkpoint\.parquet")
_VERSIONED_FILE = re.compile(r"(\d{20})\..+")


def read_modification_times(storage: Storage, folder: str) -> dict[str, int]:
    """Return the modification time in nanoseconds of each file in `folder`, by the storage's clock.

    Raise OSError if the storage does not respond.
    """
    import pyarrow.fs  # Readers do not need this import.

    filesystem = storage.filesystem() or pyarrow.fs.LocalFileSystem()
    selector = pyarrow.fs.FileSelector(storage.location(folder).rpartition("://")[2])
    return {file.base_name: file.mtime_ns for file in filesystem.get_file_info(selector) if file.mtime_ns is not None}


def find_expired_log_files(written: Mapping[str, int], checkpoint: int, kept_s: int) -> list[str]:
    """Return the log files that can be deleted, oldest first.

    Every version that was current within `kept_s` before the newest `checkpoint` was written stays readable.
    """
    now = written.get(f"{checkpoint:020d}.checkpoint.parquet")
    if now is None:
        return []  # Another process has advanced and deleted it.
    kept_ns = kept_s * 1_000_000_000
    oldest_kept = find_version_at(written, now - kept_ns)
    written_ns = written.get(f"{oldest_kept:020d}.json", now)
    if now - written_ns > GAP_US_MAX * 1000:  # The clock may have jumped, and then the snapshots before it are kept.
        oldest_kept = find_version_at(written, written_ns - kept_ns)
    return find_log_files_not_needed_from(written, oldest_kept)


def find_version_at(written: Mapping[str, int], at_ns: int) -> int:
    """Return the last version written by `at_ns`, or -1. An earlier one is older, even if its clock was ahead."""
    old = [name for name, written_at in written.items() if written_at <= at_ns]
    return max(parse_record_numbers(old), default=-1)


def find_oldest_readable_version(names: Collection[str]) -> int:
    if f"{0:020d}.json" in names:
        return 0
    return min(parse_checkpoint_versions(names), default=0)


def find_log_files_not_needed_from(names: Collection[str], version: int) -> list[str]:
    """Return the files among `names` without which `version` and all later ones can be read, oldest first."""
    oldest_needed = max((number for number in parse_checkpoint_versions(names) if number <= version), default=0)
    return find_log_files_before(names, oldest_needed)


def find_log_files_before(names: Iterable[str], version: int) -> list[str]:
    """Return the commits and checkpoints among `names` that are older than `version`, oldest first."""
    return sorted(name for name in names if (match := _VERSIONED_FILE.fullmatch(name)) and int(match[1]) < version)


def parse_checkpoint_versions(names: Iterable[str]) -> list[int]:
    """Return the versions that have a checkpoint among `names`. Multi-part checkpoints of other writers are ignored."""
    return [int(match[1]) for name in names if (match := _CHECKPOINT.fullmatch(name))]
