"""Pin the names that installed agents and images of earlier releases use in a new version.

If one of them moves, no fleet can upgrade. The strings are those of the releases, so never adapt them to the code.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.wait import DEADLINE_S

PRINT_FORMATS = """
import edge_agent.agent, edge_agent.deployments.agent_upgrades
from edge_agent.deployments.state import STATE_FORMAT
from edge_agent.spool_file import VERSION
print([VERSION, STATE_FORMAT])
"""


def run_python(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-P", *arguments]
    return subprocess.run(command, input="", capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def test_check_of_a_new_version_prints_its_two_formats() -> None:
    result = run_python("-c", PRINT_FORMATS)

    assert result.returncode == 0, result.stderr
    assert [type(number) for number in json.loads(result.stdout)] == [int, int]


def test_importing_the_agent_loads_its_parts_so_that_a_broken_version_is_rejected() -> None:
    loaded = run_python("-c", "import edge_agent.agent, sys; print(*sys.modules)").stdout.split()

    assert {"paho.mqtt.client", "msgspec", "sqlite3", "ssl"} <= set(loaded)
    parts = {name.rpartition(".")[2] for name in loaded if name.startswith("edge_agent.")}
    assert {"supervisor", "spool", "sender", "calls", "connection_factory", "drain", "status_reporter"} <= parts


@pytest.mark.parametrize("module", ["edge_agent.cli", "edgewater.cli.main"])
def test_module_that_launchers_start_has_the_agent_command(module: str) -> None:
    result = run_python("-m", module, "agent", "run", "--help")

    assert result.returncode == 0, result.stderr
    assert "--device" in result.stdout


def test_health_check_of_images_is_a_program() -> None:
    assert "live|ready" in run_python("-m", "edgewater.probe").stderr


def test_load_check_is_a_program_that_loads_a_function(tmp_path: Path) -> None:
    file = tmp_path / "room.py"
    file.write_text("from edgewater import every\n\n@every(1.0)\ndef room():\n    return {'a': 1}\n")

    result = run_python("-m", "edge_agent.install.load_check", file)

    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("path", ["edge_agent/deployments/agent_upgrades.py", "edgewater/server_packages.py"])
def test_file_that_announces_a_capability_exists(path: str) -> None:
    assert (ROOT / path).is_file()


@pytest.mark.parametrize("word", ["summarize_functions", "_JSON_MODE"])
def test_launcher_has_the_word_by_which_upgrades_recognize_it(word: str) -> None:
    assert word in (ROOT / "edge_agent/install/launch.py").read_text("utf-8")
