"""`edgewater settings`: the sample file loads, and has every section."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.cli.settings import declaration
from edgewater.settings.loading import load
from edgewater.settings.sections import SECTIONS


@pytest.mark.parametrize("section", SECTIONS)
def test_the_sample_loads_as_the_defaults(
    section: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Printed, uncommented and read again, it says what is the default anyway."""
    assert main(["settings", section]) == 0
    text = re.sub(r"^# (\w+ = )", r"\1", capsys.readouterr().out, flags=re.MULTILINE)
    cls = declaration(section)
    assert set(tomllib.loads(text)[section]) == set(cls.__dataclass_fields__)
    file = tmp_path / "edgewater.toml"
    file.write_text(text)
    assert load(cls, section, file=file, environment={}) == cls()


def test_all_sections_are_one_file(capsys: pytest.CaptureFixture[str]) -> None:
    """Without a section every one is printed, and the whole is TOML."""
    assert main(["settings"]) == 0
    assert list(tomllib.loads(capsys.readouterr().out)) == list(SECTIONS)
