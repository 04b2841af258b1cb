"""Imports when a user's file, such as `lake.py`, has the name of one of Edgewater's packages."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.repository.sources import ROOT
from tests.support.wait import DEADLINE_S

JOB = """from edgewater import Job
job = Job('alerts')
@job.step(stream='readings', table='alerts')
def f(rows): return rows
"""


def run(folder: Path, script: str, *command: str) -> subprocess.CompletedProcess[str]:
    """Run `script` from a file in `folder`, either with Python or with an `edgewater` command."""
    (folder / "script.py").write_text(script)
    return subprocess.run(
        [sys.executable, *command, "script.py"],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def test_user_files_with_package_names_do_not_conflict_unless_both_are_imported(tmp_path: Path) -> None:
    for name in ("edge_agent", "lake", "stream_jobs"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('this was run')")
    (tmp_path / "deploy.py").write_text("MINE = 7")
    found = run(
        tmp_path,
        JOB + "import edgewater, edgewater.testing, deploy\n"
        "assert edgewater.open('data', create=True).snapshot().transaction == 0\n"
        "kit = edgewater.testing.JobKit(job)\n"
        "kit.feed('readings', [{'name': 'a', 'value': 1.0}])\n"
        "print(kit.tables['alerts'].num_rows, deploy.MINE, edgewater.testing.FunctionKit.__name__)",
    )
    assert (found.stdout, found.stderr) == ("1 7 FunctionKit\n", "")


@pytest.mark.parametrize(
    ("package", "first_use", "submodule"),
    [
        ("lake", "edgewater.open", "devices"),
        ("edge_agent", "edgewater.every", "spool_file"),
        ("stream_jobs", "edgewater.Job", "failover"),
    ],
)
def test_unused_file_with_package_name_breaks_neither_submodule_imports_nor_hasattr(
    tmp_path: Path, package: str, first_use: str, submodule: str
) -> None:
    (tmp_path / f"{package}.py").write_text("raise SystemExit('this was run')")
    result = run(
        tmp_path,
        f"import edgewater, sys\n{first_use}\nfrom {package} import {submodule}\n"
        f"print({submodule}.__name__, hasattr(sys.modules['{package}'], 'pytest_plugins'))",
    )
    assert (result.stdout, result.stderr) == (f"{package}.{submodule} False\n", "")


@pytest.mark.parametrize(
    "script",
    [
        "import lake\n" + JOB,
        JOB + "from lake import fetch",
        JOB + "import lake\nlake.fetch()",
        "import lake\nimport stream_jobs.testing",
    ],
)
def test_importing_a_conflicting_user_file_asks_to_rename_it(tmp_path: Path, script: str) -> None:
    (tmp_path / "lake.py").write_text("def fetch(): ...")
    last = run(tmp_path, script).stderr.splitlines()[-1]
    assert f"{tmp_path / 'lake.py'} has the name of a package that Edgewater needs here; rename it" in last


def test_command_reports_the_conflict_in_one_line_with_its_location(tmp_path: Path) -> None:
    (tmp_path / "lake.py").write_text("def fetch(): ...")
    found = run(tmp_path, JOB + "from lake import fetch", "-P", "-m", "edgewater.cli.main", "jobs", "check")
    assert found.stderr.startswith(f"edgewater: script.py:5: {tmp_path / 'lake.py'} has the name of a package")
    assert found.stderr.count("\n") == 1


def test_missing_attribute_without_conflicting_file_is_a_plain_attribute_error() -> None:
    import lake

    with pytest.raises(AttributeError, match="module 'lake' has no attribute 'fetch'"):
        _ = lake.fetch  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("command", "file", "statement"),
    [
        ("jobs", "stream_jobs/my_queries.py", "from stream_jobs.my_queries import MINE"),
        ("jobs", "stream_jobs/jobs.py", "from stream_jobs.jobs import MINE"),
        ("jobs", "lake/__init__.py", "import lake; lake.MINE"),
        ("functions", "edge_agent/my_sensors.py", "from edge_agent import my_sensors"),
        ("functions", "edge_agent/my_sensors/tank.py", "import edge_agent.my_sensors.tank"),
    ],
)
def test_import_from_a_conflicting_user_folder_asks_to_rename_it(
    tmp_path: Path, command: str, file: str, statement: str
) -> None:
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text("MINE = 7")
    package = file.partition("/")[0]

    result = run(tmp_path, f"\n{statement}", "-P", "-m", "edgewater", command, "check")

    assert "script.py:2" in result.stderr
    assert f"{tmp_path / package} has the name of a package" in result.stderr
    assert f"my_{package}.py" not in result.stderr


def test_folder_of_data_is_not_blamed_for_a_failed_import(tmp_path: Path) -> None:
    (tmp_path / "lake" / "readings").mkdir(parents=True)
    result = run(tmp_path, "import lake.readings", "-P", "-m", "edgewater", "jobs", "check")
    assert "No module named 'lake.readings'" in result.stderr
