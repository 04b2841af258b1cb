"""Files keep the encoding and the values that 0.9.0 has given them. That release's own code makes the first import."""

import io
import math
import os
import shutil
import subprocess
import sys
import zipfile
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from edge_agent.cli.console_preview import build_preview
from edgewater.file_formats import FileOptions, Question
from stream_jobs.ingest.mappings.history.mapped_file import open_line_protocol, open_mapped_file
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
from stream_jobs.mappings.history.mapped_file import open_line_protocol, open_mapped_file
from tests.support.fakes.import_harness import MemoryImportHarness
from tests.support.fakes.replay_harness import Site

for path in map(Path, sys.argv[1:]):
    source = open_line_protocol(path, "") if path.suffix == ".lp" else None
    if path.suffix == ".log":
        source = open_mapped_file(path, path.parent.parent / "mappings.toml", "doors", "")
    assert MemoryImportHarness(path.parent).run_import(path, source=source).rows
    if path.name in ("western.csv", "marked.csv", "plain.csv"):
        assert Site(path.parent, path.name, time="time").run().rows
"""
"""The release runs this, so it has that release's module paths."""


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
SPELLINGS = ["4.8;007;1.5", "Off;12E4;inf", "4.9;8;2.5", "Off;009;3.5", "5.1;10;4.5"]
SPELLED_NUMBERS = [(4.8, 7, 1.5), (0, 120000, math.inf), (4.9, 8, 2.5), (0, 9, 3.5), (5.1, 10, 4.5)]
ENDINGS = {"ended.csv": "\n", "open.csv": ""}
"""Without a final newline, the last rows are read again when the file has grown."""
MAPPINGS = '[[mappings]]\nname = "doors"\ntopic = "doors/+"\ndevice = "{1}"\ntime = "time"\n'
MESSAGES = {
    "spelled.lp": 'door card="007",heat="45.5 °C",level="45,5",ratio="inf",count={0} 176722560{0}000000000\n',
    "spelled.log": 'doors/pump {{"time": 176722560{0}, "card": "007", "heat": "45.5 °C", "level": "45,5", '
    '"ratio": Infinity, "count": {0}}}\n',
}


def encode_messages(name: str, rows: int) -> bytes:
    return "".join(map(MESSAGES[name].format, range(rows))).encode()


def encode_spellings(name: str, rows: int) -> bytes:
    lines = [f"2026-01-01T00:00:0{at}Z;{row}" for at, row in enumerate(SPELLINGS[:rows])]
    return ("\n".join(["time;gauge;card;ratio", *lines]) + ENDINGS[name]).encode()


@pytest.fixture(scope="module")
def imported(tmp_path_factory) -> Path:
    """A folder for each file, with the file and what the release has stored about its import and replay."""
    requires("released-wheels")
    source, folders = tmp_path_factory.mktemp("release"), tmp_path_factory.mktemp("imported")
    archive = subprocess.check_output(["git", "archive", "--format=zip", "-0", RELEASE, *SOURCES], cwd=ROOT)
    with zipfile.ZipFile(io.BytesIO(archive)) as files:
        files.extractall(source)

    paths = []
    contents = {"damaged.csv": DAMAGED, **{case.file: case.encode(3) for case in CASES}}
    contents |= {name: encode_spellings(name, 3) for name in ENDINGS}
    contents |= {name: encode_messages(name, 3) for name in MESSAGES}
    (folders / "mappings.toml").write_text(MAPPINGS)
    for name, content in contents.items():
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
    preview = build_preview(folder / "points.lp", FileOptions(), folder)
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


@pytest.mark.parametrize("options", [{}, {"decimal": "."}], ids=["as before", "with --decimal"])
@pytest.mark.parametrize("name", ENDINGS)
def test_file_with_ids_words_and_infinities_keeps_its_rows(imported, name, options, tmp_path):
    harness = open_copy(imported, name, tmp_path)
    path = harness.directory / name
    for rows, added in ((3, 0), (4, 1), (4, 0), (5, 1)):
        path.write_bytes(encode_spellings(name, rows))
        assert run(harness, path, **options).rows == added
        expected = [
            pair for row in SPELLED_NUMBERS[:rows] for pair in zip(("gauge", "card", "ratio"), row, strict=True)
        ]
        assert list_readings(harness) == sorted(expected)
        assert harness.rows().total() == len(expected)
    assert len(harness.list_imports()) == 1


def test_undone_file_with_ids_words_and_infinities_is_read_as_a_new_one(imported, tmp_path):
    harness = open_copy(imported, "ended.csv", tmp_path)
    harness.undo(1)
    run(harness, harness.directory / "ended.csv")
    assert {value for *_, value in harness.rows() if isinstance(value, str)} == {"007", "12E4", "Off", "inf"}
    assert not {0, math.inf} & {value for _, value in list_readings(harness)}


@pytest.mark.parametrize("name", MESSAGES)
def test_grown_file_of_messages_has_each_row_once_in_its_present_form(imported, name, tmp_path):
    """The last batch of such a file is always read again, and here that is the whole file."""
    harness = open_copy(imported, name, tmp_path)
    path = harness.directory / name
    if name == "spelled.lp":
        source, prefix, infinity = open_line_protocol(path, ""), "door.", "inf"
    else:
        source, prefix, infinity = open_mapped_file(path, imported / "mappings.toml", "doors", ""), "", "Infinity"
    values = [("card", 7), ("card", "007"), ("heat", 45.5), ("heat", "45.5 °C"), ("level", 45.5), ("level", "45,5")]

    earlier = harness.rows()
    assert run(harness, path, source=source).rows == 0
    assert harness.rows() == earlier

    for rows in (4, 5):
        path.write_bytes(encode_messages(name, rows))
        assert run(harness, path, source=source).rows == 1
        assert harness.rows() == Counter(
            ("pump", prefix + reading, (1767225600 + row) * 1_000_000, value)
            for row in range(rows)
            for reading, value in [*values, ("ratio", infinity), ("count", row)]
        )
    assert len(harness.list_imports()) == 1
