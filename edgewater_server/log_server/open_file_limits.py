"""How many files the process may have open, and settings that fit it.

Each partition holds one file open, its last segment's; finished segments are opened for each read and closed again.
Each connection is a file too.

**Delivery**: decided once at start, before anything is opened. **Bounds**: the soft limit of the process is raised to
the hard one, at most FILES_MAX; where that is too little, partitions_max and connections_max are lowered and an alarm
says so, rather than failing in the middle of something later.
"""

from __future__ import annotations

import resource
from dataclasses import replace

from edgewater.errors import StopError

from .settings import LogSettings

__all__ = ["SPARE", "check_partitions", "fitted", "raise_limit"]

FILES_MAX = 65_536
SPARE = 64
"""Databases, locks, files being read or synced, standard streams."""
_CONNECTIONS_PART = 4


def raise_limit() -> int:
    """Raise the soft limit on open files to the hard one; what it is then."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return FILES_MAX if soft == resource.RLIM_INFINITY else soft


def fitted(settings: LogSettings, files: int) -> tuple[LogSettings, str]:
    """Settings for at most `files` open files, and the alarm where they had to be lowered; StopError below any use."""
    wanted = settings.partitions_max + settings.connections_max + SPARE
    if wanted <= files:
        return settings, ""
    left = files - SPARE
    if left < _CONNECTIONS_PART:
        raise StopError(f"the limit on open files is {files}; the log needs more than {SPARE}: raise it (ulimit -n)")
    connections = min(settings.connections_max, max(left // _CONNECTIONS_PART, left - settings.partitions_max))
    partitions = min(settings.partitions_max, left - connections)
    alarm = (
        f"the limit on open files of {files} is below the {wanted} for partitions_max of {settings.partitions_max} and "
        f"connections_max of {settings.connections_max}: they are {partitions} and {connections} until it is raised "
        "(ulimit -n, LimitNOFILE= of systemd)"
    )
    return replace(settings, partitions_max=partitions, connections_max=connections), alarm


def check_partitions(partitions: int, settings: LogSettings, files: int) -> None:
    """StopError when the log has more partitions than there may be files, connections included."""
    needed = partitions + min(settings.connections_max, _CONNECTIONS_PART) + SPARE
    if needed > files:
        raise StopError(
            f"the log has {partitions} partitions and needs {needed} open files; the limit is {files}: raise it "
            "(ulimit -n, LimitNOFILE= of systemd)"
        )
