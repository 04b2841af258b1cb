"""Check the script that docs/operate.md installs as `edgewater`. tests/e2e/containers runs it with a real `sudo`."""

import subprocess
from pathlib import Path

import pytest

from tests.support.pages import blocks_of
from tests.support.processes import ROOT

ARGUMENTS = ["query", "FROM 'two words'"]
PRINT_CALL = 'printf "%s\\n" "${0##*/}" "$@"'


def write_program(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def script(tmp_path: Path) -> Path:
    """The script with its files in a temporary folder, beside a `sudo` and a `runuser` that print their calls."""
    blocks = blocks_of((ROOT / "docs" / "operate.md").read_text("utf-8"))
    (text,) = [block.text for block in blocks if block.title == "/usr/local/bin/edgewater"]
    text = text.replace("/etc/default/edgewater", str(tmp_path / "secrets")).replace("/srv/edgewater", str(tmp_path))
    write_program(tmp_path / "edgewater", text)

    (tmp_path / "secrets").touch()
    for name in ("sudo", "runuser"):
        write_program(tmp_path / name, f"#!/bin/sh\n{PRINT_CALL}\n")
    return tmp_path / "edgewater"


def run_as(user_id: int, script: Path) -> list[str]:
    write_program(script.with_name("id"), f"#!/bin/sh\necho {user_id}\n")
    environment = {"PATH": str(script.parent)}
    return subprocess.check_output([script, *ARGUMENTS], env=environment, text=True).splitlines()


def test_script_repeats_an_ordinary_users_command_with_sudo(script: Path) -> None:
    assert run_as(1000, script) == ["sudo", str(script), *ARGUMENTS]


def test_script_runs_roots_command_as_the_services_user_without_sudo(script: Path) -> None:
    program = script.parent / ".venv" / "bin" / "edgewater"
    assert run_as(0, script) == ["runuser", "-u", "edgewater", "--", str(program), *ARGUMENTS]
