"""A question from the command line loads only what it needs."""

import subprocess
import sys

import pytest

import lake
from tests.kit.lake_rows import readings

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
def test_a_question_needs_no_numpy(tmp_path, words):
    """Whatever its answer becomes."""
    assert _loaded(tmp_path, words)[0] == "None True"


@pytest.mark.parametrize("words", [_QUESTION, ["status"]])
def test_a_short_answer_needs_no_library_that_is_slow_to_load(tmp_path, words):
    """Together they take as long as the question; the lake's log tells which files the tables have."""
    assert _loaded(tmp_path, words) == ["None True", ""]


def _loaded(folder, words):
    """The last lines of the program, run with `words` on a stack in `folder`."""
    (folder / "run").mkdir()
    with lake.open(folder / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    command = [sys.executable, "-c", _PROGRAM, *words, "--dir", str(folder)]
    done = subprocess.run(command, capture_output=True, text=True, check=True, cwd=folder)
    assert not done.stderr
    return done.stdout.splitlines()[-2:]
