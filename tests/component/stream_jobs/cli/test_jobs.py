"""Tests for `edgewater jobs new` and `check`, and for the startup of `run`."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import main
from stream_jobs.cli.jobs import _build_worker_settings
from stream_jobs.jobs.loader import load_job
from stream_jobs.worker.settings import WorkerSettings


def test_new_writes_a_job_and_a_passing_test_without_overwriting(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["jobs", "new", "alarms", "--dir", str(tmp_path)]) == 0
    assert "python -m pytest" in capsys.readouterr().out
    run = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_alarms.py"]
    found = subprocess.run(run, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert found.returncode == 0, found.stdout + found.stderr
    assert "3 passed" in found.stdout
    (tmp_path / "alarms.py").unlink()
    assert main(["jobs", "new", "alarms", "--dir", str(tmp_path)]) == 1
    assert "test_alarms.py exists already and is left as it is" in capsys.readouterr().err
    assert not (tmp_path / "alarms.py").exists()


@pytest.mark.parametrize("name", ["readings", "a-b", "1a", "class", "json", "../x", ""])
def test_new_rejects_invalid_names_and_writes_nothing(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["jobs", "new", name, "--dir", str(tmp_path)]) == 1
    assert "a job cannot be named" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_new_fails_if_the_directory_is_missing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["jobs", "new", "alarms", "--dir", str(tmp_path / "none")]) == 1
    assert "alarms.py cannot be written: No such file or directory" in capsys.readouterr().err


def test_check_lists_steps_tables_and_streams(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "house.py"
    path.write_text(
        "from edgewater import Job\n"
        "job = Job('house', {'gas': {'ts': 'timestamp', 'level': 'int64'}})\n"
        "job.step(stream='gas', tables=('a', 'b'))(lambda rows: None)\n"
        "@job.step(stream='doors', table='c')\n"
        "def doors(rows):\n"
        "    return rows\n"
    )
    assert main(["jobs", "check", str(path)]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "job house",
        "  step      stream  tables  line",
        "  <lambda>  gas     a, b    3",
        "  doors     doors   c       4",
        "stream gas: columns ts timestamp, level int64",
        "stream doors: columns as they are sent",
    ]


def test_check_prints_the_plan_of_each_table(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "plans.py"
    path.write_text(
        "from edgewater import Job\n"
        "job = Job('plans')\n"
        "job.step(stream='readings', table='totals', key='device')(lambda row, state: None)\n"
        "job.sql('high', 'FROM readings WHERE value > 9')\n"
        "job.sql('sites', 'SELECT h.ts, h.device, site FROM high h JOIN machines USING (device)', stored=True)\n"
        "job.sql('top', 'SELECT max(value) AS value FROM high', stored=True)\n"
        "job.sql('sent', 'FROM readings', final='10 s')\n"
    )
    assert main(["jobs", "check", str(path)]) == 0
    header, totals, high, sites, top, sent, note = capsys.readouterr().out.splitlines()[3:]
    assert header.split() == ["table", "kind", "refresh", "queries", "see"]
    assert re.fullmatch(r" +totals +keyed +row by row for each device.*", totals)
    assert re.fullmatch(r" +high +view +on every read +current rows", high)
    assert re.fullmatch(r" +sites +stored +incremental by device and ts; reads all of machines +current rows", sites)
    assert re.fullmatch(r" +top +stored +FULL REFRESH: no output column bounds readings.ts.* the last refresh", top)
    assert re.fullmatch(r" +sent +final +once, 10.* s after each row +closed windows", sent)
    assert note == "note: the columns of machines are not known, so the plan of sites may change"


@pytest.mark.parametrize(
    ("options", "function", "ending"),
    [
        ("state=object(), codec=(repr, eval)", "lambda row, state: None", "object with a codec by device 4"),
        ("state=[1], codec=(repr, eval)", "lambda row, state: None", "list with a codec by device 4"),
        ("state={'n': 0}", "partial(lambda limit, row, state: None, 5)", "n by device -"),
    ],
)
def test_check_lists_a_step_with_any_state_or_callable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: str, function: str, ending: str
) -> None:
    path = tmp_path / "model.py"
    path.write_text(
        "from functools import partial\nfrom edgewater import Job\njob = Job('model')\n"
        f"job.step(stream='readings', table='scores', key='device', {options})({function})\n"
    )
    assert main(["jobs", "check", str(path)]) == 0
    assert " ".join(capsys.readouterr().out.splitlines()[2].split()).endswith(ending)


def test_check_reports_the_line_of_an_error_without_a_traceback(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "broken.py"
    path.write_text("import nothing_of_that_name\n")
    assert main(["jobs", "check", str(path)]) == 1
    error = capsys.readouterr().err
    assert f"{path}:1: ModuleNotFoundError" in error
    assert "Traceback" not in error


def test_run_finds_the_lake_and_log_in_a_data_directory(tmp_path: Path) -> None:
    (tmp_path / "lake").mkdir()
    (tmp_path / "lake" / "lake.json").touch()
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "log.json").write_text(json.dumps({"host": "127.0.0.1", "port": 4711}))
    parser = command_parser("jobs")
    words = ["run", "a.py", "--dir", str(tmp_path)]
    settings = _build_worker_settings(parser.parse_args(words))
    assert settings.job == "a.py"
    assert settings.lake == str(tmp_path / "lake")
    assert settings.run_dir == str(tmp_path / "run")
    assert settings.bootstrap_servers == "127.0.0.1:4711"
    settings = _build_worker_settings(
        parser.parse_args([*words, "--bootstrap-servers", "far:1", "--commit-interval-s", "2"])
    )
    assert (settings.bootstrap_servers, settings.commit_interval_s) == ("far:1", 2.0)
    assert settings.name == WorkerSettings.name


@pytest.mark.parametrize("arguments", [["jobs", "run", "a.py", "--dir", "nowhere"], ["jobs", "run", "a.py"]])
def test_run_without_a_lake_exits_1(arguments: list[str], tmp_path: Path) -> None:
    """This runs in a subprocess, because a worker exits its process."""
    run = [sys.executable, "-m", "edgewater.cli.main", *arguments]
    found = subprocess.run(run, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert found.returncode == 1
    assert "there is no lake in" in found.stderr
    assert "Traceback" not in found.stderr


def test_job_of_init_needs_no_worker_or_engine_and_passes_its_tests(tmp_path: Path) -> None:
    assert main(["init", str(tmp_path)]) == 0
    job = load_job(str(tmp_path / "heat.py"))
    assert not job.steps
    assert not job.reads_from_lake

    command = [sys.executable, "-P", "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_heat.py"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "2 passed" in result.stdout
