"""Test installing a version of the agent next to the others."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from edge_agent.install import program_files


def test_version_is_complete_synced_and_readable_before_it_is_renamed_into_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = tmp_path / "source"
    source.write_text("x = 1")
    given = SimpleNamespace(version="9", files=lambda part: [(f"{part}/x.py", source)])
    synced: list[list[str]] = []
    folder = tmp_path / "program"

    def sync() -> None:
        synced.append(sorted(path.parent.name for path in folder.rglob("x.py")))
        assert [path.name for path in folder.iterdir() if path.name[0] != "."] == ["9"] * (len(synced) - 1)

    monkeypatch.setattr(os, "sync", sync)
    monkeypatch.setattr(program_files, "python_version", lambda _: program_files.THIS_PYTHON)
    monkeypatch.setattr("edge_agent.install.program_files._compile_bytecode", lambda *_: None)
    for _ in range(2):
        final = program_files.install_version(cast("Any", given), folder, Path(sys.executable))
        assert final == folder / "9"
        assert sorted(path.name for path in folder.iterdir()) == ["9"]
        files = sorted(final.rglob("x.py"))
        assert [(path.parent.name, path.read_text()) for path in files] == [
            (part, "x = 1") for part in program_files.DISTRIBUTIONS
        ]
        assert {path.stat().st_mode & 0o777 for path in files} == {0o644}
    assert synced == [[*program_files.DISTRIBUTIONS], sorted([*program_files.DISTRIBUTIONS] * 2)]
