"""A file in the run directory, in which the default worker tells the mappings for which streams a job may wait.

An idle Kafka mapping appends no marks for any other stream, so that it writes nothing. Without the file, every stream
counts as awaited.
"""

import contextlib
from collections.abc import Collection
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement

_FILE_NAME = "jobs.awaited-streams"


def write_awaited_streams(run_dir: str, streams: Collection[str]) -> None:
    """Replace the file, unless it has these streams already."""
    if run_dir and _read(run_dir) != {*streams}:
        with open_replacement(Path(run_dir, _FILE_NAME), Sync.NOTHING) as file:
            file.write("\n".join(sorted(streams)).encode())


def is_awaited(run_dir: str, stream: str) -> bool:
    streams = _read(run_dir)
    return streams is None or stream in streams


def _read(run_dir: str) -> set[str] | None:
    if run_dir:
        with contextlib.suppress(OSError):
            return {*Path(run_dir, _FILE_NAME).read_text(errors="replace").splitlines()}
    return None
