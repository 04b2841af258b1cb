"""Tests that a query on the command line imports only what it needs."""

import subprocess
import sys

import pytest

import lake
from tests.support.data.lake_rows import readings

_PROGRAM = """
import gc, sys
from edgewater.cli.main import main
main(sys.argv[1:])
print(sys.modules.get("numpy"), gc.isenabled())
print(*{"deltalake", "pandas", "pyarrow.compute", "pyarrow.parquet"} & {*sys.modules})
"""
_QUESTION = ["query", "SELECT ts, value, [name] FROM readings"]


@pytest.mark.parametrize(
    "words",
    [
        [*_QUESTION, "--format", "csv"],
        [*_QUESTION, "--format", "json"],
        [*_QUESTION, "--chart"],
        [*_QUESTION, "--output", "a.parquet"],
        ["devices"],
    ],
)
def test_query_does_not_import_numpy_for_any_output_format(tmp_path, words):
    assert _loaded(tmp_path, words)[0] == "None True"


@pytest.mark.parametrize("words", [_QUESTION, ["status"]])
def test_short_query_imports_no_slow_library(tmp_path, words):
    assert _loaded(tmp_path, words) == ["None True", ""]


def _loaded(folder, words):
    """Run the command with `words` on the lake in `folder`, and return the last lines of its output."""
    (folder / "run").mkdir()
    with lake.open(folder / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    command = [sys.executable, "-c", _PROGRAM, *words, "--dir", str(folder)]
    done = subprocess.run(command, capture_output=True, text=True, check=True, cwd=folder)
    assert not done.stderr
    return done.stdout.splitlines()[-2:]
