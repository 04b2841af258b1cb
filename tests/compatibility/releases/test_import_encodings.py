"""Files whose encoding 0.9.0 has guessed keep it. That release's own code makes the first import."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import NamedTuple

import pytest

from edge_agent.cli.console_preview import build_preview
from edgewater.file_formats import FileOptions, Question
from stream_jobs.mappings.history.mapped_file import open_line_protocol
from tests.support.data.level_files import run
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import Site
from tests.support.processes import ROOT
from tests.support.required import requires

RELEASE = "fa8fc09e"
SOURCES = ("edgewater", "edge_agent", "stream_jobs", "lake", "edgewater_server", "tests/__init__.py", "tests/support")
IMPORT_ALL = """
import sys
from pathlib import Path
import edgewater.file_formats.reading.code_page_detection
from stream_jobs.mappings.history.mapped_file import open_line_protocol
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import Site

for path in map(Path, sys.argv[1:]):
    source = open_line_protocol(path, "") if path.suffix == ".lp" else None
    assert MemoryImportHarness(path.parent).run_import(path, source=source).rows
    if path.name in ("western.csv", "marked.csv", "plain.csv"):
        assert Site(path.parent, path.name, time="time").run().rows
"""


class Case(NamedTuple):
    """A file's name, its encoding, another spelling of that for `--encoding`, and the name of its reading."""

    file: str
    encoding: str
    option: str
    reading: str

    def encode(self, rows: int) -> bytes:
        if self.file.endswith(".lp"):
            text = "".join(f"air Wärme={row} {1767225600 + row}000000000\n" for row in range(rows))
        else:
            text = f"time;{self.reading}\n" + "".join(f"2026-01-01T00:00:0{row}Z;{row}\n" for row in range(rows))
        return text.encode(self.encoding)


CASES = [
    Case("western.csv", "cp1252", "windows-1252", "Außen"),
    Case("central.csv", "cp1250", "cp1250", "Průtok"),
    Case("marked.csv", "utf-8-sig", "utf-8", "Wärme"),
    Case("wide.csv", "utf-16", "utf-16-le", "Wärme"),
    Case("unmarked.csv", "utf-16-be", "UTF-16BE", "Wärme"),
    Case("plain.csv", "ascii", "cp1252", "level"),
    Case("points.lp", "utf-16", "utf-16", "air.Wärme"),
]
DAMAGED = (
    "time;level;flow;note\n2026-01-01T00:00:00Z;0;7;Größe Tür Öl Maß\n".encode()
    + b"2026-01-01T00:00:01Z;1;\xff;ok\n2026-01-01T00:00:02Z;2;7;ok\n"
)
"""UTF-8 with one damaged cell. The release takes a file without enough valid letters for a code page."""


@pytest.fixture(scope="module")
def imported(tmp_path_factory) -> Path:
    """A folder for each file, with the file and what the release has stored about its import and replay."""
    requires("released-wheels")
    source, folders = tmp_path_factory.mktemp("release"), tmp_path_factory.mktemp("imported")
    archive = subprocess.check_output(["git", "archive", "--format=zip", "-0", RELEASE, *SOURCES], cwd=ROOT)
    with zipfile.ZipFile(io.BytesIO(archive)) as files:
        files.extractall(source)

    paths = []
    for name, content in {"damaged.csv": DAMAGED, **{case.file: case.encode(3) for case in CASES}}.items():
        (folders / name).mkdir()
        paths.append(folders / name / name)
        paths[-1].write_bytes(content)
    environment = {**os.environ, "PYTHONPATH": str(source)}
    subprocess.run([sys.executable, "-c", IMPORT_ALL, *paths], cwd=source, env=environment, check=True)
    return folders


def open_copy(imported: Path, name: str, tmp_path: Path) -> MemoryImportHarness:
    harness = MemoryImportHarness(shutil.copytree(imported / name, tmp_path / "site"))
    harness.clock.advance(60.0)
    return harness


def list_readings(harness: MemoryImportHarness) -> list[tuple[str, float]]:
    return sorted((name, value) for _, name, _, value in harness.rows().elements() if isinstance(value, float))


@pytest.mark.parametrize("adds_option", [False, True], ids=["as before", "with --encoding"])
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.file)
def test_unchanged_and_grown_file_continues_its_import(imported, case, adds_option, tmp_path):
    harness = open_copy(imported, case.file, tmp_path)
    path = harness.directory / case.file
    source = open_line_protocol(path, "") if path.suffix == ".lp" else None
    encoding = case.option if adds_option else ""

    for rows, added in ((3, 0), (5, 2), (5, 0), (6, 1)):
        path.write_bytes(case.encode(rows))
        assert run(harness, path, source=source, encoding=encoding).rows == added
        assert list_readings(harness) == [(case.reading, row) for row in range(rows)]
    assert len(harness.list_imports()) == 1


@pytest.mark.parametrize("adds_option", [False, True], ids=["as before", "with --encoding"])
@pytest.mark.parametrize("name", ["western.csv", "marked.csv", "plain.csv"])
def test_grown_file_continues_its_replay(imported, name, adds_option, tmp_path):
    (case,) = (case for case in CASES if case.file == name)
    options = FileOptions(encoding=case.option if adds_option else "")
    site = Site(shutil.copytree(imported / name, tmp_path / "site"), name, time="time", others=options)
    site.clock.advance(60.0)
    for rows in (3, 5, 6):
        site.file.write_bytes(case.encode(rows))
        site.run()
        assert [reading[2:] for reading in site.readings()] == [(case.reading, row) for row in range(rows)]


def test_line_protocol_in_utf_16_is_recognized_by_its_earlier_import(imported, tmp_path):
    folder = open_copy(imported, "points.lp", tmp_path).directory
    preview = build_preview(folder / "points.lp", FileOptions(), folder, "pump")
    assert [column["name"] for column in preview["columns"]] == ["air.Wärme"]


def test_grown_file_with_a_damaged_byte_asks_and_doubles_no_row(imported, tmp_path):
    harness = open_copy(imported, "damaged.csv", tmp_path)
    path = harness.directory / "damaged.csv"
    assert run(harness, path).rows == 0

    path.write_bytes(DAMAGED + b"2026-01-01T00:00:03Z;3;7;ok\n")
    question = harness.run_import(path)
    assert isinstance(question, Question)
    assert "line 3 is not valid utf-8" in question.subject

    run(harness, path, encoding="latin-1")
    assert list_readings(harness) == [("flow", 7)] * 3 + [("level", row) for row in range(4)]
