"""Tests that a service can read and write a lake without loading numpy, although it is installed."""

import subprocess
import sys
from pathlib import Path

import pytest

pytest.importorskip("numpy")

_PROGRAM = """
import datetime, sys
from lake.lazy_imports.deferred_pandas import defer_pandas_import
from lake.lazy_imports.without_numpy import hide_numpy
hide_numpy()
defer_pandas_import()
import lake, pyarrow
now = datetime.datetime.now(datetime.UTC)
with lake.open(sys.argv[1], create=True) as here:
    here.commit({"t": pyarrow.table({"ts": [now], "n": [7]})})
    print(here.query("SELECT n FROM t WHERE ts = ? AND n IN ?", [now, [7, 8]]).dicts())
print(sorted({"numpy", "pandas"} & {*sys.modules}))
"""


def test_lake_works_without_loading_numpy(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", _PROGRAM, tmp_path], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["[{'n': 7}]", "[]"], done.stderr


def test_numpy_stays_available_once_pyarrow_is_loaded() -> None:
    program = (
        "import pyarrow, sys; from lake.lazy_imports.without_numpy import hide_numpy\n"
        "before = [*sys.meta_path]; hide_numpy(); assert sys.meta_path == before"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


_WORKER = """
import sys, threading
import stream_jobs.cli.worker as command
from edgewater.cli.main import main

def report(*_, **__):
    print("numpy" in sys.modules, "idle databases" in [thread.name for thread in threading.enumerate()])
    return 0

command.run_worker = report
main(["worker", "run", *sys.argv[1:]])
"""


@pytest.mark.parametrize(("options", "has_numpy"), [([], False), (["--job", "job.py"], True)])
def test_worker_has_numpy_only_for_a_users_job(options: list[str], has_numpy: bool) -> None:
    done = subprocess.run([sys.executable, "-c", _WORKER, *options], capture_output=True, text=True, check=False)
    assert done.stdout.split() == [str(has_numpy), "True"], done.stderr
