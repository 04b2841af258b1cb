"""Growing files keep the decimal separators that 0.10 has given them. That release's own code reads them first."""

import io
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.data.level_files import run
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import Site
from tests.support.processes import ROOT
from tests.support.services.released import released_environment, released_program

RELEASE = "12f93add"
IMPORT_AND_REPLAY = """
import sys
from pathlib import Path
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import Site

for folder, decimal in zip(map(Path, sys.argv[1::2]), sys.argv[2::2]):
    accept = ("extremes",) if decimal else ()
    assert MemoryImportHarness(folder).run_import(folder / "pump.csv", decimal=decimal, accept=accept).rows == 2
    assert decimal or Site(folder, "pump.csv", time="time").run().rows == 2
"""
POWERS = ["1,250", "1,375", "2,500", "2,625"]
NUMBERS = {"": ([1250, 1375, 2500, 2625], 1.1), ",": ([1.25, 1.375, 2.5, 2.625], 110)}
"""For each value of --decimal, what the release makes of the powers and of the version 1.10."""


def write_rows(folder: Path, count: int) -> Path:
    rows = [f"2026-01-01T00:00:0{second}Z;{power};1.10\n" for second, power in enumerate(POWERS[:count])]
    path = folder / "pump.csv"
    path.write_text("".join(["time;power;firmware\n", *rows]))
    return path


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    program = released_program(RELEASE)
    harnesses = tmp_path_factory.mktemp("harnesses")  # Today's do not fit the release's code.
    export = ["git", "archive", "--format=zip", "-0", RELEASE, "tests/__init__.py", "tests/support"]
    with zipfile.ZipFile(io.BytesIO(subprocess.check_output(export, cwd=ROOT))) as files:
        files.extractall(harnesses)

    folders = {decimal: tmp_path_factory.mktemp("site") for decimal in NUMBERS}
    command = [sys.executable, "-c", IMPORT_AND_REPLAY]
    for decimal, folder in folders.items():
        write_rows(folder, 2)
        command += [str(folder), decimal]
    subprocess.run(command, cwd=harnesses, env=os.environ | released_environment(program), check=True)
    return folders


def list_expected(decimal: str, count: int) -> list[tuple[str, float]]:
    powers, firmware = NUMBERS[decimal]
    return [("firmware", firmware)] * count + [("power", power) for power in powers[:count]]


@pytest.mark.parametrize("decimal", NUMBERS)
def test_imported_file_grows_without_a_question_or_a_changed_row(folders: dict[str, Path], decimal: str) -> None:
    harness = MemoryImportHarness(folders[decimal])
    harness.clock.advance(60.0)
    for count, added in ((2, 0), (3, 1), (4, 1)):
        assert run(harness, write_rows(harness.directory, count), decimal=decimal).rows == added
        numbers = [(name, value) for _, name, _, value in harness.rows().elements() if isinstance(value, float)]
        assert sorted(numbers) == list_expected(decimal, count)
    assert len(harness.list_imports()) == 1


def test_replayed_file_grows_without_a_question_or_a_changed_row(folders: dict[str, Path]) -> None:
    site = Site(folders[""], "pump.csv", time="time")
    site.clock.advance(60.0)
    for count in (2, 3, 4):
        write_rows(folders[""], count)
        site.run()
        assert sorted(reading[2:] for reading in site.readings()) == list_expected("", count)
