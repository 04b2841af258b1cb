"""`edgewater.config` under the test kit, in a script and as a setting. `test_source_table.py` covers deployments."""

import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.functions.function_config import FileConfig, FunctionConfig
from edge_agent.settings import AgentSettings, parse_function_config, validate_agent_settings
from edgewater import config
from edgewater.errors import RejectError, SettingsError
from edgewater.testing import FunctionKit

FILE = """\
# /// script
# [tool.edgewater]
# config = {{ limit = {limit}, offset = 1 }}
# ///
from edgewater import config, every
{extra}
@every(60)
def {name}():
    return config["limit"] + config["offset"]
"""


@pytest.fixture(autouse=True)
def no_active_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config, "active", None)


def write(folder: Path, name: str = "boiler", limit: object = 90, extra: str = "") -> Path:
    path = folder / f"{name}.py"
    path.write_text(FILE.format(name=name, limit=limit, extra=extra))
    return path


def first_values(kit: FunctionKit) -> dict[str, float]:
    kit.advance(0)
    return {row["name"]: row["value"] for row in kit.rows()}


def test_each_file_has_its_own_defaults_and_the_kit_overrides_them(tmp_path: Path) -> None:
    files = write(tmp_path, extra="assert config['limit'] == 90"), write(tmp_path, "pump", limit=10)
    with FunctionKit(*files) as plain, FunctionKit(*files, config={"offset": 5}) as changed:
        assert first_values(plain) == {"boiler": 91, "pump": 11}
        assert first_values(changed) == {"boiler": 95, "pump": 15}


def test_imported_module_gets_its_defaults_and_the_values_of_the_kit(tmp_path: Path) -> None:
    spec = importlib.util.spec_from_file_location("boiler", write(tmp_path))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    with FunctionKit(module, config={"offset": 5}) as kit:
        assert first_values(kit) == {"boiler": 95}


def test_app_keeps_its_values_between_calls_of_other_files_until_the_kit_closes(tmp_path: Path) -> None:
    web = write(tmp_path, "web", limit=7, extra="def app(environ, start_response): return config['limit']")
    with FunctionKit(web, write(tmp_path)) as kit:
        kit.advance(0)
        assert kit.app({}, None) == 7
    with pytest.raises(KeyError, match=r'pass its path, as FunctionKit\("boiler.py"\)'):
        config["limit"]


def test_script_gets_the_defaults_of_its_header(tmp_path: Path) -> None:
    script = write(tmp_path, extra="print(dict(config))")
    output = subprocess.run([sys.executable, script], capture_output=True, text=True, check=True).stdout
    assert output == "{'limit': 90, 'offset': 1}\n"


def test_invalid_header_fails_only_a_file_that_reads_config(tmp_path: Path) -> None:
    with FunctionKit(write(tmp_path, limit="ninety")) as kit, pytest.raises(RejectError, match=r"boiler\.py:3: "):
        kit.advance(0)


def test_mapping_is_read_only_and_shows_no_values() -> None:
    view = FunctionConfig()
    view.active = FileConfig(overrides={"limit": 90, "api_key": "hunter2"})
    with pytest.raises(TypeError):
        view["limit"] = 1
    with pytest.raises(KeyError) as missing:
        view["limt"]
    assert str(missing.value).startswith("config has no key 'limt' (it has api_key, limit); give it a default")
    assert (view.get("limt", 5), "limt" in view, len(view)) == (5, False, 2)
    assert "hunter2" not in repr(view)


def test_setting_has_toml_values() -> None:
    assert parse_function_config("limit=85, unit='C', pins=[1, 2]") == {"limit": 85, "unit": "C", "pins": [1, 2]}


@pytest.mark.parametrize("text", ["pin=hunter2", "pin", "pin=1, pin=2", f"pin={2**64}", "pin=2025-01-01"])
def test_invalid_setting_is_rejected_without_quoting_it(text: str) -> None:
    with pytest.raises(SettingsError, match="function_config") as rejected:
        validate_agent_settings(AgentSettings(function_config=text))
    assert "hunter2" not in str(rejected.value)


def test_value_of_another_kind_than_its_default_is_kept_with_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    source = FILE.format(name="boiler", limit="true", extra="").encode()
    values = FileConfig("boiler.py", source, parse_function_config("limit='hunter2', offset=0.5, new=1")).values
    assert values == {"limit": "hunter2", "offset": 0.5, "new": 1}
    (warning,) = capsys.readouterr().err.splitlines()
    assert warning.startswith("warning: boiler.py: 'limit' is text, but its default in the header is a boolean")
    assert "hunter2" not in warning
