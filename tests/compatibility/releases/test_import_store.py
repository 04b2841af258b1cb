"""Test that a release's import store remains usable. `write_import_sample.py` describes the sample."""

import json
from pathlib import Path

import pytest

import edgewater
from tests.compatibility.releases.samples import list_stack_cases, releases_with, unpacked, wait_for_rows
from tests.compatibility.releases.test_plant import run, running
from tests.support.wait import until

VALUES = "SELECT list(value ORDER BY ts) FROM readings"


@pytest.mark.parametrize("release", releases_with("imports.tar.xz"), ids=lambda release: release.name)
def test_released_imports_are_listed(release, tmp_path):
    listed = run(unpacked(release, "imports", tmp_path), "imports", "list", "--json")
    assert [Path(json.loads(line)["file"]).name for line in listed.splitlines()] == [
        "first.csv",
        "second.csv",
        "wrong.csv",
    ]


@pytest.mark.parametrize("release", list_stack_cases("imports.tar.xz"))
def test_released_imports_are_recognized_continued_and_undone(release, tmp_path):
    folder = unpacked(release, "imports", tmp_path)
    with edgewater.open(folder / "data") as lake, running(folder, "up", "--mqtt-port", "0", "--http-port", "0") as up:
        until(lambda: "Ctrl-C ends" in up.stderr_path.read_text("utf-8"), what="the stack to run")
        assert "already imported" in run(folder, "import", "second.csv", "--device", "meter")
        with (folder / "first.csv").open("a") as file:
            file.write("2025-01-06T00:00:00Z;6,5\n")
        run(folder, "import", "first.csv", "--device", "meter")
        wait_for_rows(lake, VALUES, [([1.5, 2.5, 3.5, 4.5, 6.5],)])
        # The second import shares 3.5 with the first.
        run(folder, "imports", "undo", "2", "--yes")
        wait_for_rows(lake, VALUES, [([1.5, 2.5, 3.5, 6.5],)])
        run(folder, "import", "wrong.csv", "--device", "meter")
        wait_for_rows(lake, VALUES, [([1.5, 2.5, 3.5, 99.5, 6.5],)])
