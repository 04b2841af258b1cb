"""Test that of several first hosts with one lake, only the latest replacement defines the project."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import msgspec
import pytest

import lake
from edgewater.errors import FencedError, RetryError
from edgewater.system.shared_files import last_good_files
from edgewater_server.alarms import process as alarms_process
from lake.commits import Commits, open_commits
from lake.project_zone import find_timezone
from lake.snapshots.progress import ProgressStore
from stream_jobs.cluster.digests import OWN_FILE, ProjectDigests, decode_digests, write_digests
from stream_jobs.cluster.generation import GENERATION_FILE, REPLACED_FILE, ReplacedError, claim_generation, is_replaced
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOSTS_FILE, Host
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION, ProjectWatch
from stream_jobs.hosting import process
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.settings import WorkerSettings
from tests.support.data.lake_rows import readings


class FirstHost:
    """The services of a first host, whose job gives the table `totals` a column with the host's name."""

    def __init__(self, folder: Path, name: str, *, is_restored: bool = True) -> None:
        self.data = folder / name
        self.lake = folder / "lake"
        (self.data / HOSTS_FILE).parent.mkdir(parents=True)
        (self.data / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
        write_digests(self.data / "copies" / OWN_FILE, ProjectDigests(settings_name=name))
        self.job = self.data / "tally.py"
        query = f"SELECT count(*) AS {name} FROM readings"
        self.job.write_text(f"from edgewater import Job\njob = Job('tally')\njob.sql('totals', '{query}')\n")
        if is_restored:
            claim_generation(self.data)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        variables = {DIRECTORY_VARIABLE: str(self.data), last_good_files.VARIABLE: str(self.data / "copies/worker")}
        with mock.patch.dict(os.environ, variables):
            yield

    def start_job(self) -> Commits:
        settings = WorkerSettings(lake=str(self.lake), job=str(self.job))
        with self.running(), process._open_lake(settings) as commits:
            process._register(commits, settings, load_job(self.job))
        return commits


def read_definer(folder: Path) -> str:
    """Return the name of the host whose query and digests the lake has."""
    with lake.open(folder / "lake") as data_lake:
        (name,) = data_lake.query("FROM totals").arrow().column_names
    with open_commits(folder / "lake") as commits:
        digests = decode_digests(ProgressStore(commits.storage, commits.list_positions()).read_state(DIGESTS_POSITION))
    assert digests.settings_name == name
    return name


@pytest.fixture
def original(tmp_path: Path) -> FirstHost:
    with open_commits(tmp_path / "lake", create=True) as commits:
        commits.write({"readings": readings(1)})
    host = FirstHost(tmp_path, "original", is_restored=False)
    host.start_job()
    return host


def test_each_replaced_host_is_refused_until_its_mark_is_deleted(tmp_path: Path, original: FirstHost) -> None:
    spare, newest = FirstHost(tmp_path, "spare"), FirstHost(tmp_path, "newest")
    spare.start_job()
    newest.start_job()

    for host in (original, spare, original, spare):
        with pytest.raises(ReplacedError):
            host.start_job()
    newest.start_job()
    assert read_definer(tmp_path) == "newest"

    (original.data / REPLACED_FILE).unlink()
    original.start_job()
    with pytest.raises(ReplacedError):
        newest.start_job()
    assert read_definer(tmp_path) == "original"


def test_host_that_was_only_cut_off_writes_no_results_or_digests_and_stops(tmp_path: Path, original: FirstHost) -> None:
    job_lake = original.start_job()
    with original.running():
        watch = ProjectWatch(open_commits(original.lake), "Asia/Tokyo")
    FirstHost(tmp_path, "spare").start_job()

    with pytest.raises(FencedError, match="replaced"):
        job_lake.write({"results": readings(1)})
    with original.running():
        watch.check()
        assert not watch.has_first_retention()
    assert is_replaced(original.data)
    assert read_definer(tmp_path) == "spare"
    assert find_timezone(open_commits(original.lake)) == "UTC"


def test_replaced_host_does_not_apply_for_the_alarms(
    tmp_path: Path, original: FirstHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    FirstHost(tmp_path, "spare").start_job()
    (tmp_path / "alarms.toml").touch()
    monkeypatch.setattr(alarms_process, "handle_stop_signals", mock.Mock())
    monkeypatch.setattr(alarms_process, "FileOwnership", mock.Mock(side_effect=AssertionError))
    monkeypatch.setattr(alarms_process, "get_lake_location", lambda _: str(original.lake))

    with original.running(), pytest.raises(ReplacedError):
        alarms_process.run_alarms(tmp_path / "alarms.toml", original.data, None, "alarms", None)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_host_that_crashes_before_it_stores_its_generation_continues_unless_another_was_restored(
    tmp_path: Path, original: FirstHost, is_overtaken: bool
) -> None:
    spare = FirstHost(tmp_path, "spare")
    with mock.patch.object(Commits, "write", side_effect=RetryError("lost")), pytest.raises(RetryError):
        spare.start_job()
    if is_overtaken:
        FirstHost(tmp_path, "newest").start_job()

    with contextlib.suppress(ReplacedError):
        spare.start_job()

    assert read_definer(tmp_path) == ("newest" if is_overtaken else "spare")


def test_older_tables_stop_a_later_host_only_once_another_has_started_with_them(
    tmp_path: Path, original: FirstHost
) -> None:
    def roll_back() -> None:
        shutil.rmtree(original.lake)
        shutil.copytree(tmp_path / "older", original.lake)

    shutil.copytree(original.lake, tmp_path / "older")
    FirstHost(tmp_path, "spare").start_job()
    later = FirstHost(tmp_path, "later")
    later.start_job()

    roll_back()
    later.start_job()
    assert read_definer(tmp_path) == "later"

    roll_back()
    FirstHost(tmp_path, "newest").start_job()
    with pytest.raises(ReplacedError):
        later.start_job()
    assert read_definer(tmp_path) == "newest"


def test_host_with_a_damaged_generation_stops_no_other(tmp_path: Path, original: FirstHost) -> None:
    FirstHost(tmp_path, "spare").start_job()
    (original.data / GENERATION_FILE).write_bytes(b"\0\0")

    with pytest.raises(ReplacedError):
        original.start_job()
    assert read_definer(tmp_path) == "spare"
