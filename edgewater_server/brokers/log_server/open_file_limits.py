"""Fit the server's settings to the process's limit on open files.

Each partition keeps its active segment open, and each connection takes one descriptor. Closed segments are opened only
for the duration of a read.

At startup, before anything is opened, the soft limit is raised by `raise_open_file_limit()`. If that is not
enough, partitions_max and connections_max are lowered and a service alert says so. This is better than failing later in
the middle of an operation.
"""

from dataclasses import replace

from edgewater.errors import StopError

from .settings import LogSettings

RESERVED_FILES = 64
"""Descriptors reserved for databases, locks, standard streams and files that are being read or synced."""
_CONNECTIONS_PART = 4


def fit_settings_to_file_limit(settings: LogSettings, files: int) -> tuple[LogSettings, str]:
    """Return settings that need at most `files` open files, and an alert if they had to be lowered (otherwise "").

    Raise StopError if the limit is too low to run at all.
    """
    needed = settings.partitions_max + settings.connections_max + RESERVED_FILES
    if needed <= files:
        return settings, ""
    available = files - RESERVED_FILES
    if available < _CONNECTIONS_PART:
        raise StopError(
            f"the limit on open files is {files}; the log needs more than {RESERVED_FILES}: raise it (ulimit -n)"
        )
    connections = min(
        settings.connections_max, max(available // _CONNECTIONS_PART, available - settings.partitions_max)
    )
    partitions = min(settings.partitions_max, available - connections)
    alert = (
        f"the limit on open files of {files} is below the {needed} for partitions_max of {settings.partitions_max} and "
        f"connections_max of {settings.connections_max}: they are {partitions} and {connections} until it is raised "
        "(ulimit -n, LimitNOFILE= of systemd)"
    )
    return replace(settings, partitions_max=partitions, connections_max=connections), alert


def check_partitions(partitions: int, settings: LogSettings, files: int) -> None:
    """Raise StopError if the existing partitions and a few connections need more than `files` open files."""
    needed = partitions + min(settings.connections_max, _CONNECTIONS_PART) + RESERVED_FILES
    if needed > files:
        raise StopError(
            f"the log has {partitions} partitions and needs {needed} open files; the limit is {files}: raise it "
            "(ulimit -n, LimitNOFILE= of systemd)"
        )
