"""The sample file that `edgewater settings` prints."""

import dataclasses
import re
import tomllib
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.cli.settings import import_settings_class
from edgewater.settings.loading import load_settings
from edgewater.settings.sections import SECTIONS


@pytest.mark.parametrize("section", SECTIONS)
def test_uncommented_sample_loads_as_the_defaults(
    section: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert main(["settings", section]) == 0
    text = re.sub(r"^# (\w+ = )", r"\1", capsys.readouterr().out, flags=re.MULTILINE)
    cls = import_settings_class(section)
    field_names = {field.name for field in dataclasses.fields(cls) if "help" in field.metadata}
    assert set(tomllib.loads(text)[section]) == field_names
    file = tmp_path / "edgewater.toml"
    file.write_text(text)
    assert load_settings(cls, section, file=file, environment={}) == cls()


def test_sample_without_section_is_toml_with_all_sections(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["settings"]) == 0
    assert list(tomllib.loads(capsys.readouterr().out)) == list(SECTIONS)
