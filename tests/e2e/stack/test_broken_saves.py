"""Neither a broken save nor a failing optional service stops the rows of a real `edgewater up`."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from edgewater_server.serving.supervisor import FAILURES_MAX
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

FUNCTION = """\
from pathlib import Path
from edgewater import every

@every(0.1)
def boiler():
    return {"temperature": float(Path(__file__).with_name("sensor").read_text())}
"""
JOB = """\
from edgewater import Job
import job_helper

job = Job("copy")

@job.step(stream="readings", table="copied")
def copy(rows):
    return rows
"""
JOB_HELPER = """\
from pathlib import Path

if Path(__file__).with_name("outage").exists():
    raise OSError("the database is away")
"""
SETTINGS = """\
[[mappings]]
name = "house"
preset = "number"

[[alarms]]
name = "{name}"
reading = "temperature"
above = 80
to = "log"

[to.log]
file = "{folder}/alarms.jsonl"
"""
FAILS_OUTSIDE_ITS_CHECK = "import os\nassert '.check' in os.environ['EDGEWATER_LAST_GOOD_DIR'], 'the port is busy'\n"


@pytest.fixture
def up(tmp_path: Path) -> Iterator[RunningStack]:
    files = {"boiler.py": FUNCTION, "copy_job.py": JOB, "plant.toml": SETTINGS.format(name="hot", folder=tmp_path)}
    for name, text in (files | {"sensor": "1", "job_helper.py": JOB_HELPER}).items():
        (tmp_path / name).write_text(text)
    function, job, settings = (str(tmp_path / name) for name in files)
    running = RunningStack(tmp_path / "data", function, job, "--config", settings, "--device", "pi", "--mqtt-port", "0")
    try:
        yield running.start()
    finally:
        running.product.kill()


def has_value(up: RunningStack, value: int, table: str) -> bool:
    with lake.open(up.directory / "lake") as tables:
        sql = f"SELECT 1 FROM {table} WHERE value = {value}"
        return table in tables.snapshot().tables and bool(tables.query(sql).dicts())


def measure(up: RunningStack, value: int, table: str) -> None:
    """Set the sensor to a new value, and wait until `table` has it."""
    (up.directory.parent / "sensor").write_text(str(value))
    until(lambda: has_value(up, value, table), what=f"{value} in {table}")


def wait_for_line(up: RunningStack, words: str) -> None:
    until(lambda: words in up.output or not up.product.alive, what=words)
    assert up.product.alive, up.output


def kill(up: RunningStack, *names: str) -> None:
    for name in names:
        os.kill(json.loads((up.directory / "run" / f"{name}.json").read_text())["pid"], signal.SIGKILL)


def test_services_killed_after_broken_saves_come_back_with_the_last_good_versions(
    up: RunningStack, tmp_path: Path
) -> None:
    (tmp_path / "plant.toml").write_text(
        SETTINGS.format(name="too hot", folder=tmp_path) + "[log]\ndir = '/dev/null'\n"
    )
    wait_for_line(up, "restart `edgewater up` to apply the changes to [log] dir")
    until(lambda: "too hot" in (up.directory / "run" / "alarms.json").read_text(), what="the reloaded rule")
    (tmp_path / "plant.toml").write_text("[[alarms\n")
    (tmp_path / "boiler.py").unlink()
    (tmp_path / "copy_job.py").write_text("raise ValueError('half done')\n")
    (tmp_path / "job_helper.py").write_text("broken(\n")
    for words in ("plant.toml:1: this is not TOML", "boiler.py does not exist", "copy_job.py:1: ValueError: half done"):
        wait_for_line(up, words)

    def files_with_warnings() -> set[str]:
        code, document = up.status()
        return {
            Path(warning["name"]).name for warning in document["warnings"] if warning["kind"] == "file" and not code
        }

    until(lambda: files_with_warnings() == {"plant.toml", "boiler.py", "copy_job.py"}, what="three warnings")
    services = ("mqtt", "log", "bridge", "worker", "gateway", "worker-copy_job", "mapping", "alarms", "agent-pi")
    kill(up, *services)
    for name in services:
        wait_for_line(up, f"{name} is running again")
    measure(up, 90, "copied")
    sent = tmp_path / "alarms.jsonl"
    until(lambda: sent.exists() and "too hot" in sent.read_text(), what="the alarm of the last good rules")

    assert up.interrupt() == 0
    assert os.listdir(up.directory / "run" / "last-good") == ["versions"]
    again = run(edgewater("up", "--dir", up.directory, "--config", tmp_path / "plant.toml"))
    assert (again.returncode, "this is not TOML" in str(again.stderr)) == (1, True)


@pytest.mark.extended
def test_versions_that_fail_only_in_their_service_are_rolled_back(up: RunningStack, tmp_path: Path) -> None:
    (tmp_path / "boiler.py").write_text(FAILS_OUTSIDE_ITS_CHECK + FUNCTION)
    (tmp_path / "copy_job.py").write_text(FAILS_OUTSIDE_ITS_CHECK + JOB)
    wait_for_line(up, "boiler.py changed but cannot be loaded: AssertionError: the port is busy")
    wait_for_line(up, "copy_job.py changed but cannot be loaded: worker-copy_job exited with status 1")
    measure(up, 2, "copied")

    def list_workers_of_broken_files() -> set[str | None]:
        saved_files = json.loads((up.directory / "run" / "up.json").read_text())["saved_files"]
        return {entry.get("worker") for entry in saved_files}

    until(lambda: list_workers_of_broken_files() == {None, "worker-copy_job"}, what="the job's file in the status")


@pytest.mark.extended
def test_job_that_keeps_failing_is_a_problem_while_rows_continue_and_then_catches_up(
    up: RunningStack, tmp_path: Path
) -> None:
    (tmp_path / "outage").touch()
    kill(up, "worker-copy_job")

    def restarts() -> int:
        assert up.product.alive, up.output
        services = json.loads((up.directory / "run" / "up.json").read_text())["services"]
        return next(int(service["restarts"]) for service in services if service["name"] == "worker-copy_job")

    until(lambda: restarts() > FAILURES_MAX, what="more retries than a needed service gets")
    measure(up, 3, "readings")
    code, document = up.status()
    assert code == 1
    assert any("worker-copy_job keeps failing" in line and "database is away" in line for line in document["problems"])
    (tmp_path / "outage").unlink()
    measure(up, 3, "copied")
    until(lambda: up.status()[0] == 0, what="the problem to clear")


@pytest.mark.extended
def test_empty_project_follows_its_list_modules_and_first_mapping(tmp_path: Path) -> None:
    function = FUNCTION.replace("    return", "    from calibration import OFFSET\n    return").replace(
        "())}", "()) + OFFSET}"
    )
    files = {
        "boiler.py": function,
        "calibration.py": "OFFSET = 0",
        "copy_job.py": JOB,
        "job_helper.py": "",
        "sensor": "1",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    settings = tmp_path / "edgewater.toml"
    settings.write_text("[project]\n")
    up = RunningStack(tmp_path / "data", "--config", str(settings), "--mqtt-port", "0", "--http-port", "0")
    try:
        up.start()
        mapping = '[[mappings]]\nname = "house"\npreset = "number"\n'
        settings.write_text(f'[project]\nfiles = ["boiler.py", "copy_job.py"]\n{mapping}')
        measure(up, 2, "copied")
        until((up.directory / "run" / "mapping.json").exists, what="the mapping service")

        (tmp_path / "calibration.py").write_text("OFFSET = 100")
        until(lambda: has_value(up, 102, "readings"), what="the new calibration")

        (tmp_path / "boiler.py").rename(tmp_path / "kettle.py")
        (tmp_path / "calibration.py").write_text("OFFSET = 0")
        settings.write_text(f'[project]\nfiles = ["ketle.py"]\n{mapping}')
        wait_for_line(up, "ketle.py does not exist")
        settings.write_text(f'[project]\nfiles = ["kettle.py"]\n{mapping}')
        wait_for_line(up, "stopped job file")
        measure(up, 3, "readings")
        assert (has_value(up, 2, "copied"), has_value(up, 3, "copied")) == (True, False)
        until(lambda: up.status()[0] == 0, what="a status without the removed worker")

        settings.write_text(f'[project]\nfiles = ["kettle.py", "copy_job.py"]\n{mapping}')
        until(lambda: has_value(up, 3, "copied"), what="the job to catch up")
    finally:
        up.product.kill()
