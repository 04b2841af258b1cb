"""The setting `[display] timezone`."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.settings.display import load_timezone
from edgewater_server.stack.settings_check import load_sections


def test_the_zone_is_optional_and_the_environment_wins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text('[display]\ntimezone = "asia/kolkata"\n')
    assert (load_timezone(None), load_timezone(file)) == (None, "Asia/Kolkata")
    monkeypatch.setenv("EDGEWATER_DISPLAY__TIMEZONE", "Europe/Berlin")
    assert load_timezone(file) == "Europe/Berlin"


def test_a_stack_does_not_start_with_an_unknown_zone(tmp_path: Path) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text('[display]\ntimezone = "Vienna"\n')
    with pytest.raises(SettingsError, match=r"\[display\] timezone: .* did you mean Europe/Vienna"):
        load_sections(file)
