"""What `status` and the start of `up` do with a disk that is really full. No service runs."""

from pathlib import Path

import pytest

from edgewater.status.brokers import LogStatus
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack_files.configuration import StackConfig
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.required import requires


@pytest.mark.parametrize("part", ["lake", "log"])
def test_full_disk_of_the_lake_or_the_log_is_an_alert_and_no_problem(tmp_path: Path, part: str) -> None:
    requires("small-disk")
    with small_disk(tmp_path / "lake", "8m"), small_disk(tmp_path / "log", "8m"), full_disk(tmp_path / part):
        run_dir = tmp_path / "data" / "run"
        StatusFile(run_dir, "up").write(UpStatus(lake=str(tmp_path / "lake")))
        StatusFile(run_dir, "log").write(LogStatus(directory=str(tmp_path / "log")))
        report = build_status_report(observe_stack(run_dir.parent), None)

    (alert,) = report["conditions"]
    assert (alert["level"], alert["key"], report["ok"]) == ("alert", f"disk:{part}:full", True)
    assert alert["text"].startswith(f"the disk of {tmp_path / part} is full (0 bytes free); free some space")


def test_access_for_other_machines_is_prepared_again_without_writing(tmp_path: Path) -> None:
    requires("small-disk")
    directory = tmp_path / "data"

    def prepare() -> list[str]:
        return RemoteDeviceAccess(directory, "192.0.2.7", StackConfig(), "pi").prepare_broker()

    with small_disk(directory, "8m"):
        options = prepare()
        with full_disk(directory):
            assert prepare() == options
