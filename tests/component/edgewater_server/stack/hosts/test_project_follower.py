"""Test that a host whose project differs from the first host's does no harm to the lake that they share."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import msgspec
import pytest

from edgewater.cli.main import main
from edgewater.errors import FencedError, RetryError
from edgewater.status.jobs import WorkerStatus
from edgewater.system.shared_files import last_good_files
from edgewater_server.alarms.standby.links import AlarmLinks
from edgewater_server.stack.hosts.project_follower import ProjectFollower
from edgewater_server.stack.job_processes import JobProcesses
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.watched_files import Program, Version, read_program
from edgewater_server.stack_files.configuration import StackConfig
from lake.commits import Commits, open_commits
from lake.maintenance.scheduler import Maintenance
from lake.project_zone import find_timezone
from lake.refresh import catalog_change
from lake.snapshots.progress import ProgressStore
from stream_jobs.cluster.digests import JOB_VARIABLE, PROJECT_LINK
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, HOST_NAME_FILE, HOSTS_FILE, Host
from stream_jobs.cluster.lake_digests import DIGESTS_POSITION, ProjectWatch, guard_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.failover import LinkWatchdog, select_able_members
from stream_jobs.hosting import process
from stream_jobs.hosting.job_retention import read_job_retention
from stream_jobs.ingest.mappings.standby.links import MappingLinks
from stream_jobs.jobs.loader import load_job
from stream_jobs.lake_probe import LakeProbe
from stream_jobs.worker.settings import WorkerSettings
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import StepHarness, catch_up, table_of

JOB = """\
from pathlib import Path
from edgewater import Job

job = Job("site")
job.sql("means", Path(__file__).with_name("means.sql"))

@job.step(stream="readings", table="marks", key="device", state={})
def marks(row, state):
    return {"version": 1}

def unused():
    import units
"""
SETTINGS = """\
[worker]
retention = "readings=30d"

[[mappings]]
name = "plugs"
topic = "plugs/#"

[[mappings]]
name = "meters"
topic = "meters/#"
mqtt = "mqtt://reader:first-password@broker.example"

[[alarms]]
name = "hot"
above = 30

[[calls]]
function = "valve"
"""
FILES = {
    "site_job.py": JOB,
    "units.py": "FACTOR = 1\n",
    "means.sql": "SELECT avg(value) AS mean FROM readings",
    "edgewater.toml": SETTINGS,
}


class ClusterHost:
    """The parts of one `up` and its default worker that compare projects. A job's service is only its digest."""

    def __init__(self, folder: Path, name: str, lake: Path) -> None:
        self.project = folder / name
        self.data = self.project / "data"
        (self.data / HOSTS_FILE).parent.mkdir(parents=True)
        (self.data / HOSTS_FILE).write_bytes(msgspec.json.encode([Host("first", "a:1"), Host("b", "b:1")]))
        if name != "first":
            (self.data / HOST_NAME_FILE).write_text(name)
        for file, text in FILES.items():
            (self.project / file).write_text(text)
        self.lake_path = lake
        self.job_file = self.project / "site_job.py"
        self.restart()

    def restart(self) -> None:
        self.services: dict[str, str] = {}
        supervisor = SimpleNamespace(
            copies_dir=self.data / "copies",
            services=self.services,
            remove=lambda *names: [self.services.pop(name) for name in names],
            restart=lambda _name: None,
        )
        stack: Any = SimpleNamespace(
            stack_id="id",
            directory=self.data,
            supervisor=supervisor,
            configuration=StackConfig(self.project / "edgewater.toml"),
            is_retention_paused=False,
            start_job=lambda name, _file, digest: self.services.update({name: digest}),
        )
        self.stack = stack
        self._load()
        self.follower = ProjectFollower(stack, lambda: self.versions, pytest.fail)
        self.job = JobProcesses(self.job_file, stack, "worker-site", self.follower)
        self.job.start()
        self.follower.is_complete = True
        self.lake = open_commits(self.lake_path)
        with self.running():
            self.watch = ProjectWatch(self.lake)

    def _load(self) -> None:
        settings = self.project / "edgewater.toml"
        self.versions: dict[Program, Version] = {Program("settings", settings): read_settings(settings)}
        self.versions |= {Program("job", file): read_program(file) for file in self.project.glob("*_job.py")}

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        variables = {
            DIRECTORY_VARIABLE: str(self.data),
            last_good_files.VARIABLE: str(self.data / "copies/worker"),
            JOB_VARIABLE: self.services.get("worker-site", ""),
        }
        with mock.patch.dict(os.environ, variables):
            yield

    def edit(self, file: str, old: str, new: str) -> None:
        path = self.project / file
        text = path.read_text() if path.exists() else ""
        assert old in text
        path.write_text(text.replace(old, new))
        self._load()
        self.job.reload()

    def poll(self) -> None:
        self.follower.update()
        with self.running():
            self.watch._check_once()
        self.follower.update()
        self.job.follow_project()

    def register(self) -> Commits:
        """Do what the job's worker does when it starts, and return its handle."""
        settings = WorkerSettings(lake=str(self.lake_path))
        job = load_job(self.job_file)
        with self.running(), process._open_lake(settings) as lake:
            process._register(lake, settings, job)
        return lake

    def list_problems(self) -> list[str]:
        with self.running():
            return [*map(str, WorkerStatus(project=self.watch.find_difference()).find_problems("worker"))]


class Site:
    def __init__(self, folder: Path) -> None:
        self.steps = StepHarness(folder / "lake")
        self.steps.send(0)
        self.steps.lake.close()
        self.first, self.b = (ClusterHost(folder, name, folder / "lake") for name in ("first", "b"))

    def poll(self) -> None:
        for host in (self.first, self.b):
            host.poll()
            host.lake.close()


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_further_host_waits_for_the_first_digests(site: Site) -> None:
    site.b.poll()
    assert not site.b.services
    assert "until the first host has described its project" in site.b.list_problems()[0]

    site.poll()
    assert site.b.services.keys() == site.first.services.keys() == {"worker-site"}
    assert site.b.list_problems() == site.first.list_problems() == []


def test_only_the_first_host_records_the_zone(site: Site) -> None:
    for host, zone, recorded in ((site.b, "Asia/Tokyo", "UTC"), (site.first, "Europe/Vienna", "Europe/Vienna")):
        with host.running():
            ProjectWatch(host.lake, zone).check()
        assert find_timezone(host.lake) == recorded


def test_stale_host_does_not_remove_a_new_column(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog_change, "_TIMEOUT_S", 0.0)
    site.poll()
    site.first.edit("means.sql", "AS mean", "AS mean, max(value) AS peak")
    site.first.register()

    # The job's worker on b restarts before its host has noticed the edit.
    with pytest.raises(RetryError, match="the first host does not run this version"):
        site.b.register()
    assert site.steps.query("SELECT mean, peak FROM means") == [(1.0, 1.0)]

    for _ in range(2):
        site.poll()
        assert not site.b.services
        assert not site.b.job.has_loaded(Version({}))
        assert site.b.list_problems() == [
            "host b differs from the first host in means.sql, so it does not run site_job.py; pull the project on b"
        ]
        site.b.restart()

    site.b.edit("means.sql", "AS mean", "AS mean, max(value) AS peak")
    site.poll()
    site.b.register()
    assert site.b.list_problems() == []
    assert site.b.services


@pytest.mark.parametrize("commit_delay_max_s", [0.0, 60.0])
def test_running_step_writes_nothing_after_an_edit_on_the_first_host(site: Site, commit_delay_max_s: float) -> None:
    site.poll()
    site.b.register()
    lake = guard_job(site.steps.lake, site.b.services["worker-site"])
    runner = LocalRunner(load_job(site.b.job_file))
    stale = StepEngine(lake, site.steps.clock, runner, commit_delay_max_s=commit_delay_max_s)
    catch_up(stale)
    assert site.steps.column("SELECT version FROM marks") == [1]
    site.steps.lake.close()

    site.first.edit("site_job.py", '"version": 1', '"version": 2')
    site.first.register()
    site.steps.send(1)
    for _ in range(3):
        stale.step()
    stale.close()
    assert site.steps.column("SELECT version FROM marks") == [1]

    catch_up(StepEngine(site.steps.lake, site.steps.clock, LocalRunner(load_job(site.first.job_file))))
    assert site.steps.column("SELECT version FROM marks ORDER BY ts") == [1, 2]


def test_worker_of_a_stale_job_can_neither_commit_nor_expose_rows(site: Site) -> None:
    site.poll()
    lake = site.b.register()
    site.first.edit("units.py", "1", "2")
    site.first.register()

    rows = {"readings": table_of(site.steps.make_rows(1))}
    links = [ProgressStore(lake.storage, lake.list_positions()).update_state("site", 0, b"")]
    for write in (lake.write, lake.expose_uncommitted):
        with pytest.raises(FencedError, match="the first host does not run this version"):
            write(rows, links)


@pytest.mark.parametrize(
    ("file", "old", "new", "difference", "links"),
    [
        ("units.py", "1", "2", "units.py, so it does not run site_job.py", []),
        ("new_job.py", "", "# new", "new_job.py, so it does not run new_job.py", []),
        ("edgewater.toml", "above = 30", "above = 40", "edgewater.toml (alarms), so it runs the alarms", ["alarms"]),
        ("edgewater.toml", "valve", "pump", "edgewater.toml (grants)", ["alarms"]),
        ("edgewater.toml", "plugs/#", "plug/#", "(mappings), so it does not store the messages", []),
        ("edgewater.toml", "meters/#", "meter/#", "(mappings), so it reads outside sources only if", ["mappings"]),
        ("edgewater.toml", "[worker]", '[project]\ntimezone = "Asia/Tokyo"\n[worker]', "(time zone)", []),
    ],
)
@pytest.mark.parametrize("edited", ["first", *as_extended("b")])
def test_difference_is_one_problem_and_breaks_only_its_link(
    site: Site, edited: str, file: str, old: str, new: str, difference: str, links: list[str]
) -> None:
    getattr(site, edited).edit(file, old, new)
    site.poll()

    (problem,) = site.b.list_problems()
    assert difference in problem
    assert site.first.list_problems() == []
    assert bool(site.b.services) == ("does not run site_job.py" not in problem)

    alarms = AlarmLinks(LakeProbe(site.b.lake.storage))
    measures = {
        "alarms": lambda: alarms.measure_failures(has_partner=False),
        "mappings": MappingLinks().measure_failures,
    }
    for name, measure in measures.items():
        reports = {}
        for host in (site.first, site.b):
            with host.running():
                reports[host.project.name] = LinkWatchdog(measure).check()
        assert reports["b"].broken == ((PROJECT_LINK,) if name in links else ())
        assert ("b" in select_able_members(reports)) == (name not in links)
        assert select_able_members({"b": reports["b"]}) == {"b"}


def test_digests_ignore_what_may_differ_and_are_stored_once(site: Site) -> None:
    site.poll()
    stored = site.first.lake.read_position(DIGESTS_POSITION, 0).transaction

    settings = SETTINGS.replace("first-password", "other").replace("30d", "720h").replace("above =", "# Warm.\nabove=")
    (site.first.project / "edgewater.toml").write_text(f'{settings}\n[mqtt]\nhost = "10.0.0.2"\n')
    for file in FILES:
        path = site.first.project / file
        path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    site.first.restart()
    site.poll()
    assert site.first.lake.read_position(DIGESTS_POSITION, 0).transaction == stored


def test_first_host_stores_no_save_that_it_does_not_run(site: Site) -> None:
    site.poll()
    for file in ("site_job.py", "means.sql"):
        (site.first.project / file).write_text("broken(")
    site.poll()
    assert site.b.list_problems() == []


@pytest.mark.parametrize("command", [("jobs", "rerun"), ("dead-letters", "replay", "--all", "--jobs")])
def test_commands_do_not_apply_the_job_file_of_a_further_host(
    site: Site, command: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([*command, str(site.b.job_file), "--dir", str(site.b.data)]) == 1
    assert "this is host b, whose job files may be out of date" in capsys.readouterr().err


def test_stack_without_other_hosts_stores_nothing(site: Site) -> None:
    (site.first.data / HOSTS_FILE).unlink()
    site.first.restart()
    site.first.poll()
    site.first.register()
    assert site.first.services == {"worker-site": ""}
    assert (DIGESTS_POSITION, 0) not in site.first.lake.list_positions()


@pytest.mark.parametrize("reason", ["differs", "paused"])
def test_host_deletes_nothing_unless_the_first_host_would(
    site: Site, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(site.b.lake.coordinator, "keep_lease", keep_lease := mock.Mock())

    def expire() -> tuple[int, int | None]:
        with site.b.running():
            ages = {"readings": 30 * 86_400}
            maintenance = Maintenance(site.b.lake, ages, has_valid_ages=site.b.watch.has_first_retention)
            while maintenance.step():
                pass
            assert read_job_retention(WorkerSettings(retention="readings=30d")) == {}
        snapshot = site.b.lake.snapshot()
        site.b.lake.close()
        return len(snapshot.files("readings")), snapshot.progress.read_retention("readings").age_s

    if reason == "differs":
        site.first.edit("edgewater.toml", "30d", "900y")
    site.first.stack.is_retention_paused = reason == "paused"
    site.poll()
    assert expire() == (1, None)
    keep_lease.assert_called_with(keeps=False)  # Otherwise the other hosts could delete nothing either.

    (site.first.project / "edgewater.toml").write_text(SETTINGS)
    site.first.restart()
    site.poll()
    assert expire()[1] == 30 * 86_400
    keep_lease.assert_called_with(keeps=True)
