"""A start is compared with the last run in its data folder."""

import io
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater.errors import StopError
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.stack.last_run import LastRun, list_parts
from edgewater_server.stack.up import UpCommand, UpOptions
from lake.stores.location import find_lake_of

CORE = ("mqtt", "log", "bridge", "worker")
BUCKET = "s3://plant/lake"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    (tmp_path / "data" / "run").mkdir(parents=True)
    return tmp_path / "data"


def start(data: Path, *services: str, lake: str = "") -> str:
    """Record a run, and return its warnings."""
    last_run = LastRun(data)
    last_run.update(lake or str(data / "lake"), list_parts([*CORE, *services]))
    return "\n".join(notice["text"] for notice in last_run.notices)


def write_status_of_older_release(data: Path, *names: str, failure: str = "") -> None:
    services = [{"name": name, "pid": 0, "restarts": 0, "failure": ""} for name in (*CORE, *names)]
    status = UpStatus(state="stopped", lake=str(data / "lake"), services=services, failure=failure)
    StatusFile(data / "run", "up").write(status)


@pytest.mark.parametrize(
    ("service", "words"),
    [
        ("agent-pi", "functions"),
        ("worker-heat", "heat"),
        ("mapping", "mappings"),
        ("alarms", "alarms"),
        ("ca", "--host"),
    ],
)
def test_missing_part_is_a_warning_for_one_run(data: Path, service: str, words: str) -> None:
    assert start(data, service) == ""
    assert words in start(data)
    assert start(data) == ""


def test_moved_folder_renamed_device_and_fewer_processes_cause_no_warning(data: Path) -> None:
    start(data, "agent-a", "worker-heat", "worker-heat+2", "console")
    assert start(data.rename(data.with_name("moved")), "agent-b", "worker-heat") == ""


def test_warning_ends_when_the_part_is_back_and_a_later_removal_causes_none(data: Path) -> None:
    both = list_parts(CORE, [Path("a.py"), Path("b.py")])
    LastRun(data).update(BUCKET, both)

    last_run = LastRun(data)
    counts = []
    for parts in (both[:1], both, ()):
        last_run.update(BUCKET, parts)
        counts.append(len(last_run.notices))
    assert counts == [1, 0, 0]


def test_other_lake_is_a_warning_unless_it_was_migrated(data: Path) -> None:
    start(data)
    LastRun(data).keep(moved_lake=BUCKET)
    assert start(data, lake=BUCKET) == ""
    assert f"the last run used {BUCKET}" in start(data)


def test_run_of_an_older_release_outlasts_a_failed_start(data: Path) -> None:
    write_status_of_older_release(data, "agent-pi", "worker-heat")
    LastRun(data).keep()
    write_status_of_older_release(data, failure="the port is taken")
    assert "without its functions, job file heat" in start(data)


@pytest.mark.parametrize("failure", ["", "worker keeps failing"])
def test_status_replaces_a_damaged_record_but_a_failed_start_proves_no_lake(data: Path, failure: str) -> None:
    write_status_of_older_release(data, failure=failure)
    (data / "run" / "last-run").write_bytes(b"\xff{")
    assert LastRun(data).lake == ("" if failure else str(data / "lake"))


def test_up_refuses_an_empty_lake_and_commands_still_find_the_last(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("edgewater_server.stack.up.interrupt_on_stop_signals", Mock())
    monkeypatch.setattr("edgewater_server.stack.console_service.start_console", Mock(side_effect=AssertionError))
    start(data, lake=BUCKET)

    with pytest.raises(StopError, match=f"the last run used {BUCKET}"):
        UpCommand(UpOptions(directory=data, mqtt_port=0), io.StringIO()).run()
    assert find_lake_of(data) == LastRun(data).lake == BUCKET
