"""A person's own `lake.py` or `deploy.py` beside a job, a function or a test."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.house.sources import ROOT
from tests.kit.wait import DEADLINE_S

JOB = """from edgewater import Job
job = Job('alerts')
@job.step(stream='readings', table='alerts')
def f(rows): return rows
"""


def run(folder: Path, script: str, *command: str) -> subprocess.CompletedProcess[str]:
    """Run `script` as a file of `folder`, or with a command of edgewater."""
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


@pytest.mark.slow
def test_files_with_our_names_are_in_nobodys_way(tmp_path: Path) -> None:
    """Nobody imports them, or it is a name that no job needs: then it is the person's."""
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
        ("stream_jobs", "edgewater.Job", "log_address"),
    ],
)
def test_unused_file_with_our_name_breaks_neither_submodule_imports_nor_hasattr(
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
def test_a_file_that_is_imported_itself_has_to_be_renamed(tmp_path: Path, script: str) -> None:
    """Python has one module of a name: the last line says which file, and what to do."""
    (tmp_path / "lake.py").write_text("def fetch(): ...")
    last = run(tmp_path, script).stderr.splitlines()[-1]
    assert f"{tmp_path / 'lake.py'} has the name of a package that Edgewater needs here; rename it" in last


def test_a_command_says_it_with_the_line(tmp_path: Path) -> None:
    """Of a job file, in one line."""
    (tmp_path / "lake.py").write_text("def fetch(): ...")
    found = run(tmp_path, JOB + "from lake import fetch", "-P", "-m", "edgewater.cli.main", "jobs", "check")
    assert found.stderr.startswith(f"edgewater: script.py:5: {tmp_path / 'lake.py'} has the name of a package")
    assert found.stderr.count("\n") == 1


def test_what_is_not_there_is_an_ordinary_error() -> None:
    """Where no file of that name is about."""
    import lake

    with pytest.raises(AttributeError, match="module 'lake' has no attribute 'fetch'"):
        _ = lake.fetch  # type: ignore[attr-defined]
