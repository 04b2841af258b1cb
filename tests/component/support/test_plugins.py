"""The guards against skips and hangs, and the record of times, in a run of their own, also with xdist's workers."""

import os
import re
import subprocess
import sys

import psutil
import pytest

from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S, until
from tools.suite_parts import PYTEST


def run_pytest(folder, source, *options, require=""):
    (folder / "test_sample.py").write_text(source)
    environment = {**os.environ, "EDGEWATER_REQUIRE": require, "PYTHONPATH": str(ROOT)}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    plugins = ["-p", "xdist.plugin", "-p", "tests.support.skips", "-p", "tests.support.timings"]
    command = [sys.executable, "-m", "pytest", *plugins, *options]
    return subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False, timeout=DEADLINE_S
    )


@pytest.mark.parametrize(
    ("require", "reason", "workers", "status"),
    [
        ("all", "not today", "0", 1),
        ("all", "not today", "1", 1),
        ("all", "needs root: creating a user needs root", "1", 0),
        ("python", "needs root: creating a user needs root", "0", 1),
        ("", "not today", "0", 0),
    ],
)
def test_forbidden_skip_fails_the_run(tmp_path, require, reason, workers, status):
    source = f"import pytest\ndef test_skipped(): pytest.skip({reason!r})"
    result = run_pytest(tmp_path, source, "-n", workers, require=require)
    assert result.returncode == status, result.stdout + result.stderr
    assert ("which EDGEWATER_REQUIRE forbids" in result.stdout) == bool(status)


@pytest.mark.parametrize(
    ("folder", "outcome", "status"), [("", "1 skipped", 0), ("shared", "1 passed", 0), ("misspelled", "1 failed", 1)]
)
def test_shared_inputs_are_skipped_only_if_no_folder_is_named(tmp_path, monkeypatch, folder, outcome, status):
    (tmp_path / "shared" / "inputs").mkdir(parents=True)
    monkeypatch.setenv("EDGEWATER_SHARED", folder)
    source = "from tests.support.required import requires\ndef test_inputs(): requires('shared-inputs')"

    result = run_pytest(tmp_path, source, require="all")
    assert result.returncode == status, result.stdout + result.stderr
    assert outcome in result.stdout


def test_timings_include_the_cpu_time_of_a_child_process(tmp_path):
    child = "import time\\nwhile time.process_time() < 0.3: pass"
    source = f"import subprocess, sys\ndef test_child(): subprocess.run([sys.executable, '-c', '{child}'], check=True)"
    result = run_pytest(tmp_path, source, "-n", "1", "--timings", "times.tsv")
    assert result.returncode == 0, result.stdout + result.stderr
    name, outcome, wall_s, cpu_s = (tmp_path / "times.tsv").read_text().split()
    assert (name, outcome) == ("test_sample.py::test_child", "passed")
    assert float(wall_s) >= 0.25
    assert float(cpu_s) >= 0.25


HANGING_TEST = """
import ctypes, os, pathlib, time
import pytest

def test_before():
    pass

@pytest.mark.timeout(1 / float(os.environ.get("EDGEWATER_PATIENCE", "1")))
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_deadlock():
    # Like a forked server, the child holds all of its parent's pipes.
    if not (child := os.fork()):
        time.sleep(600)
        os._exit(0)
    pathlib.Path(__file__).with_name("child").write_text(str(child))

    mutex = ctypes.create_string_buffer(64)
    for _ in range(2):
        ctypes.PyDLL(None).pthread_mutex_lock(mutex)  # PyDLL keeps the GIL.
"""


@pytest.mark.parametrize("workers", ["0", "1"], ids=["alone", "xdist"])
def test_deadlock_in_native_code_fails_its_test_by_name_and_leaves_no_process(tmp_path, workers):
    (tmp_path / "test_hang.py").write_text(HANGING_TEST)
    options = ["-p", "tests.conftest", "-c", "pyproject.toml", "-n", workers, "--dist", "loadfile"]
    command = [*PYTEST, *options, tmp_path / "test_hang.py"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * DEADLINE_S, check=False)

    assert done.returncode != 0
    assert len(re.findall(r"FAILED \S*::test_deadlock - it still runs after 1.5 s", done.stderr)) == 1
    assert "in test_deadlock" in done.stderr  # The stack shows where it hung.
    child = int((tmp_path / "child").read_text())
    until(lambda: not is_running(child), what="the end of the test's child")


def is_running(pid):
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
