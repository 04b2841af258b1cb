"""Tests for holding retention back while `edgewater up` starts its jobs."""

from pathlib import Path

from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from stream_jobs.worker.stack_start import StackStart


def test_start_is_complete_without_up_or_once_it_runs_but_not_if_it_fails(tmp_path: Path) -> None:
    assert StackStart(str(tmp_path)).is_complete()
    status = StatusFile(tmp_path, "up")
    status.write(UpStatus(state="starting"))
    start = StackStart(str(tmp_path))
    for state, is_complete in (("starting", False), ("stopped", False), ("running", True), ("stopping", True)):
        status.write(UpStatus(state=state))
        assert start.is_complete() == is_complete
