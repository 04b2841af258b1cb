"""`edgewater up` follows the list of files in `[project]`. No service is really started, and every check passes."""

import io
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.status.agent import AgentStatus
from edgewater.status.base import Status
from edgewater.status.ingest import BridgeStatus
from edgewater.status.jobs import WorkerStatus
from edgewater.system.processes.own_command import edgewater_command
from edgewater.system.shared_files.last_good_files import copy_path
from edgewater_server.serving.supervisor import Service
from edgewater_server.stack.settings_file import SettingsFile
from edgewater_server.stack.stack import StackAddresses
from edgewater_server.stack.up import UpCommand, UpOptions
from edgewater_server.stack.up_options import apply_project
from edgewater_server.stack.watched_files import Program
from tests.support.data.statuses import make_function_entry
from tests.support.wait import until

FUNCTION = "from edgewater import every\n@every(1)\ndef measure():\n    return 1\n"
JOB = 'from edgewater import Job\njob = Job("hot")\n@job.step(stream="readings", table="hot")\ndef step(rows): ...\n'


def make_bridge_status(table: int, shard_counts: list[int]) -> BridgeStatus:
    return BridgeStatus(table=table, partitions=[{"shards": count} for count in shard_counts])


class Project:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name, text in {"a.py": FUNCTION, "b.py": FUNCTION, "means.sql": "SELECT 1"}.items():
            Path(name).write_text(text)
        self.list_files()
        self.out = io.StringIO()
        self.functions = [make_function_entry()]
        self.workers: dict[str, Status] = {}
        self.spawned: list[str] = []
        options = apply_project(UpOptions(config=Path("edgewater.toml"), device="pi", http_port=0))
        self.up = UpCommand(options, self.out)
        self.supervisor = self.up._stack.supervisor
        monkeypatch.setattr(self.supervisor, "_spawn", lambda service: self.spawned.append(service.name))
        monkeypatch.setattr(self.supervisor, "status", self._get_status)
        monkeypatch.setattr(self.supervisor, "is_stable", lambda _name: self.runs_well)
        self.runs_well = False

    def _get_status(self, name: str, _status_type: type) -> Status | None:
        return AgentStatus(functions=self.functions) if name == "agent-pi" else self.workers.get(name)

    def list_files(self, *names: str, more: str = "") -> None:
        Path("edgewater.toml").write_text(f"[project]\nfiles = {list(names)}\n{more}")

    def wait(self, words: str) -> None:
        start = len(self.out.getvalue())
        until(lambda: (self.up._reloader.poll(), words in self.out.getvalue()[start:])[1], what=words)

    def run(self, *names: str) -> None:
        """Save this list, and let it pass its trial."""
        self.list_files(*names)
        self.wait("edgewater.toml changed; reloading it")
        self.runs_well = True
        self.up._reloader.poll()
        self.runs_well = False

    @property
    def running(self) -> dict[str, list[str]]:
        services = self.supervisor.services.values()
        return {each.name: [word for word in each.command if word.endswith((".py", ".sql"))] for each in services}


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr("edgewater_server.stack.auto_reload.STABLE_AFTER_S", 0.0)
    monkeypatch.setattr(Program, "check_command", ["true"])
    monkeypatch.setattr(SettingsFile, "check_command", lambda _self: ["true"])
    project = Project(monkeypatch)
    up = project.up
    with up._stack:
        up._stack.addresses = StackAddresses("mqtt://127.0.0.1:1", 1, "127.0.0.1:2", "lake")
        up._reloader.watch(SettingsFile(Path("edgewater.toml"), project.supervisor, print, up._programs))
        project.supervisor.require_only(())
        yield project
        up._reloader.close()


def test_first_and_last_files_start_and_stop_services_that_cannot_end_up(project: Project) -> None:
    project.run("a.py", "means.sql")
    assert project.running == {"agent-pi": ["a.py"], "worker-means": ["means.sql"]}
    assert not any(service.needed for service in project.supervisor.services.values())

    project.run("a.py", "b.py", "means.sql")
    assert project.running["agent-pi"] == ["a.py", "b.py"]
    assert project.spawned == ["worker-means", "agent-pi", "agent-pi"]

    status_file = project.supervisor.run_dir / "worker-means.json"
    status_file.write_text("{}")
    project.run()
    assert (project.running, status_file.exists(), project.up._reloader.warnings) == ({}, False, {})


def test_further_processes_follow_the_first_through_an_edit_and_a_removal(project: Project) -> None:
    def report(processes: int) -> list[str]:
        project.workers["worker-means"] = WorkerStatus(processes=processes)
        project.up._programs.poll()
        return [*project.running]

    project.run("means.sql")
    assert report(8) == ["worker-means"]
    project.workers["bridge"] = make_bridge_status(1, [86, 85, 85])
    assert report(8) == ["worker-means", "worker-means+2", "worker-means+3"]
    assert "has processes=8, but runs in 3" in project.up._reloader.warnings["means.sql"]

    project.workers["bridge"] = make_bridge_status(2, [32] * 8)
    assert report(8) == project.spawned == ["worker-means", *(f"worker-means+{number}" for number in range(2, 9))]
    assert project.up._reloader.warnings == {}

    Path("means.sql").write_text("SELECT 22")
    project.wait("means.sql changed; reloading it")
    assert [*project.running] == ["worker-means"]
    Path("means.sql").write_text("not checked yet")
    assert report(2) == ["worker-means", "worker-means+2"]
    assert copy_path(project.supervisor.copies_dir / "worker-means+2", Path("means.sql")).read_text() == "SELECT 22"
    assert project.up._reloader.warnings == {}

    project.run()
    assert report(2) == []


@pytest.fixture
def shards_commands(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, ...]]:
    """Provide the `shards` commands that `up` has started. They fail while the file `full` exists."""
    commands = []

    def replace_command(*words: str) -> list[str]:
        commands.append(words)
        return ["sh", "-c", "if [ -e full ]; then echo 'edgewater: the disk is full' >&2; exit 1; fi"]

    monkeypatch.setattr("edgewater_server.stack.log_partitions.edgewater_command", replace_command)
    return commands


@pytest.mark.parametrize("shard_counts", [[256], [256, 0, 0, 0]], ids=["new log", "interrupted growth"])
def test_further_processes_start_once_the_log_has_grown_despite_a_failure_and_broken_settings(
    project: Project, shards_commands: list[tuple[str, ...]], shard_counts: list[int]
) -> None:
    programs, reloader = project.up._programs, project.up._reloader
    project.workers |= {"bridge": make_bridge_status(1, shard_counts), "worker-means": WorkerStatus(processes=2)}
    project.run("means.sql")
    Path("edgewater.toml").write_text("[broken")
    Path("full").touch()
    until(lambda: (programs.poll(), reloader.warnings)[1], what="the warning")
    assert reloader.warnings["means.sql"].endswith(
        "runs in 1 until partitions can be added to the log: the disk is full"
    )

    Path("full").unlink()
    until(lambda: (programs.poll(), "added partitions" in project.out.getvalue())[1], what="the second attempt")
    programs.poll()
    assert [words[:3] for words in shards_commands] == [("shards", "add-partitions", "4")] * 2
    assert [*project.running] == ["worker-means"]

    project.workers["bridge"] = make_bridge_status(2, [64] * 4)
    programs.poll()
    assert ([*project.running], reloader.warnings) == (["worker-means", "worker-means+2"], {})


@pytest.mark.parametrize(
    ("processes", "table", "shard_counts", "setting", "running_count"),
    [
        pytest.param(1, 1, [256], "", 1, id="one process"),
        pytest.param(4, 1, [256], "1", 1, id="set by the user"),
        pytest.param(4, 1, [128, 128], "", 2, id="created with two"),
        pytest.param(4, 2, [256, 0, 0, 0], "", 4, id="moved by hand"),
    ],
)
def test_log_stays_as_it_is_unless_a_job_needs_more_than_the_default(
    project: Project,
    shards_commands: list[tuple[str, ...]],
    monkeypatch: pytest.MonkeyPatch,
    processes: int,
    table: int,
    shard_counts: list[int],
    setting: str,
    running_count: int,
) -> None:
    project.workers["bridge"] = make_bridge_status(table, shard_counts)
    project.workers["worker-means"] = WorkerStatus(processes=processes)
    if setting:
        monkeypatch.setenv("EDGEWATER_BRIDGE__PARTITIONS", setting)
    project.run("means.sql")
    project.up._programs.poll()
    assert (shards_commands, len(project.running)) == ([], running_count)


@pytest.mark.parametrize("switched_off", [JOB.replace("@job", "# @job"), "# job = Job('hot')\n"])
def test_job_that_declares_nothing_loses_its_worker_until_it_is_restored(
    project: Project, monkeypatch: pytest.MonkeyPatch, switched_off: str
) -> None:
    Path("hot.py").write_text(JOB)
    project.list_files("hot.py")
    project.wait("edgewater.toml changed; reloading it")  # The list stays on trial.

    with monkeypatch.context() as patch:
        patch.setattr(Program, "check_command", edgewater_command("jobs", "check", "hot.py"))
        Path("hot.py").write_text(switched_off)
        project.wait("hot.py changed; it declares nothing")
    project.up._reloader.poll()
    project.up._programs.poll()
    assert (project.running, project.up._programs.job_workers) == ({}, [])
    assert "declares no job that can run" in project.up._reloader.warnings["hot.py"]

    Path("hot.py").write_text(JOB)
    project.wait("hot.py changed; reloading it")
    assert (project.running, project.up._reloader.warnings) == ({"worker-hot": ["hot.py"]}, {})


def test_list_with_a_missing_file_changes_nothing_until_that_file_is_written(project: Project) -> None:
    project.run("a.py")
    project.list_files("c.py")
    project.wait("cannot be loaded: edgewater.toml:2: file c.py does not exist")
    assert project.running == {"agent-pi": ["a.py"]}
    Path("c.py").write_text(FUNCTION)
    project.wait("reloading it")
    assert project.running == {"agent-pi": ["c.py"]}


def test_list_with_a_file_that_fails_its_check_changes_nothing(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    project.run("a.py")
    monkeypatch.setattr(Program, "check_command", ["false"])
    project.list_files("b.py")
    project.wait("the check exited with status 1")
    assert project.running == {"agent-pi": ["a.py"]}


def test_broken_file_that_runs_does_not_hold_up_the_list(project: Project) -> None:
    project.run("a.py")
    Path("a.py").unlink()
    project.run("a.py", "means.sql")
    assert project.running == {"agent-pi": ["a.py"], "worker-means": ["means.sql"]}


def test_renamed_job_that_keeps_failing_is_replaced_by_the_file_that_is_gone(project: Project) -> None:
    project.run("means.sql")
    Path("means.sql").rename("sums.sql")
    project.list_files("sums.sql")
    project.wait("edgewater.toml changed; reloading it")
    project.supervisor.services["worker-sums"].failure = "exited with status 1: no such column"
    project.wait("no such column; the previous version stays active")
    assert project.running == {"worker-means": ["means.sql"]}
    assert copy_path(project.supervisor.copies_dir / "worker-means", Path("means.sql")).read_text() == "SELECT 1"


def test_added_function_that_the_agent_rejects_is_taken_out_again(project: Project) -> None:
    project.run("a.py")
    project.list_files("a.py", "b.py")
    project.wait("reloading it")
    project.functions.append(make_function_entry(name="measure", version="", last_error="another file has it too"))
    project.wait("cannot be loaded: function measure: another file has it too")
    assert project.running == {"agent-pi": ["a.py"]}


def test_job_that_loads_slowly_is_reported_and_not_waited_for(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Process:
        def poll(self) -> None:
            """It is still running."""

    for module in ("programs", "watched_files"):
        monkeypatch.setattr(f"edgewater_server.stack.{module}.SLOW_LOAD_S", 0.0)
    project.run("means.sql")
    worker: Service = project.supervisor.services["worker-means"]
    with pytest.MonkeyPatch.context() as loading:
        loading.setattr(worker, "process", Process())
        loading.setattr(project.supervisor, "_on_check", None)
        project.up._programs.wait_for_jobs()
        assert "warning: means.sql is still loading" in project.out.getvalue()
        assert "still loading" in project.up._reloader.warnings["means.sql"]
        loading.setattr(project.supervisor, "is_ready", lambda _name: True)
        assert project.up._reloader.warnings == {}
