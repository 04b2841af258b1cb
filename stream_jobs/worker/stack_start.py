"""Keep retention from deleting rows before the jobs that `edgewater up` was given are in the catalog.

Retention is also paused while old settings stand in for a broken file, whose edit may have lengthened it.
"""

import os

from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus

PAUSE_VARIABLE = "EDGEWATER_RETENTION_PAUSED"
EXISTING_LAKE_VARIABLE = "EDGEWATER_LAKE_MUST_EXIST"


def may_create_lake() -> bool:
    """Return False on a host of a cluster. Its `up` may start without having seen whether the lake is still there."""
    return EXISTING_LAKE_VARIABLE not in os.environ


class StackStart:
    """Follows the status of the `up` in `run_dir`, which is "running" only after all its jobs have registered."""

    def __init__(self, run_dir: str) -> None:
        self._run_dir = run_dir
        status = load_status(run_dir, "up", UpStatus) if run_dir else None
        self._is_starting = status is not None and status.state == "starting" and status.is_writer_alive()

    def is_complete(self) -> bool:
        """Return True if `up` has started, or this worker runs without one. An `up` that fails never completes."""
        if PAUSE_VARIABLE in os.environ:
            return False  # `up` restarts the worker once the saved settings work.
        if self._is_starting:
            status = load_status(self._run_dir, "up", UpStatus)
            self._is_starting = status is None or bool(status.unreadable) or status.state != "running"
        return not self._is_starting
