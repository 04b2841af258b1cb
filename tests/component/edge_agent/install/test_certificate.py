"""Test that `agent install` asks the server first, and changes nothing unless it gets a certificate."""

from __future__ import annotations

import io
import json
import time
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edge_agent.install import first_contact, install
from edge_agent.install.paths import user_layout
from edge_agent.install.program_files import ProgramFiles
from edgewater.cli.main import main
from edgewater.errors import RetryError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.clock import ManualClock
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.join_token import JoinToken
from edgewater_server.ca.authority import ANY_DEVICE
from tests.support.fakes.identities import TestedAuthority, route_enrollment_to_new_ca


class Machine:
    """A home folder into which the agent is installed, without its program files."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.home = folder / "home"
        self.home.mkdir()
        self.monkeypatch = monkeypatch
        self.ca = route_enrollment_to_new_ca(folder, monkeypatch)
        self.layout = user_layout({"HOME": str(self.home)}, 0)
        monkeypatch.setattr("edge_agent.install.paths.user_layout", lambda *_: self.layout)
        monkeypatch.setattr(install, "install_version", self.place_version)

    def place_version(self, program: ProgramFiles, folder: Path, _python: Path) -> None:
        (folder / program.version / "bin").mkdir(parents=True, exist_ok=True)

    def make_token(self, ca: TestedAuthority | None = None) -> JoinToken:
        return JoinToken(parse_mqtt_url("mqtts://127.0.0.1:8883"), (ca or self.ca).token(ANY_DEVICE))

    def install(self, token: JoinToken, *options: str) -> int:
        self.monkeypatch.setattr("sys.stdin", io.StringIO(f"{token.text()}\n"))
        return main(["agent", "install", "--user", "--no-start", "--join", "-", *options])

    def read_files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() if path.is_file() else b"" for path in self.home.rglob("*")}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(tmp_path, monkeypatch)


def refuse_connection(*_arguments: object) -> None:
    raise RetryError("the authority does not answer")


def test_token_from_standard_input_installs_a_device_without_function_files(machine: Machine) -> None:
    proxy = ("--proxy", "http://127.0.0.1:9")
    assert machine.install(machine.make_token(), "--device", "pump-7", "--accept-deployments", *proxy) == 0

    assert (machine.layout.identity / "proxy.url").stat().st_mode & 0o777 == 0o600
    assert read_certificate_info(machine.layout.identity).name == "pump-7"
    assert machine.layout.deployments_marker.exists()
    assert not machine.layout.scratch_identity.exists()


def test_empty_standard_input_is_rejected(machine: Machine, capsys: pytest.CaptureFixture[str]) -> None:
    machine.monkeypatch.setattr("sys.stdin", io.StringIO(""))

    assert main(["agent", "install", "--user", "--join", "-"]) != 0
    assert "standard input has no token" in capsys.readouterr().err


@pytest.mark.parametrize("is_installed", [False, True], ids=["fresh", "installed"])
@pytest.mark.parametrize("fault", ["wrong server", "expired token"])
def test_refused_join_leaves_every_file_as_it_was(
    machine: Machine, tmp_path: Path, capsys: pytest.CaptureFixture[str], fault: str, is_installed: bool
) -> None:
    if is_installed:
        assert machine.install(machine.make_token(), "--device", "pump-7") == 0
    (tmp_path / "other").mkdir()
    if fault == "wrong server":
        token = machine.make_token(TestedAuthority(tmp_path / "other"))
    else:
        other_ca = route_enrollment_to_new_ca(tmp_path / "other", machine.monkeypatch)
        token = machine.make_token(other_ca)
        other_ca.now_s += 7200
    before = machine.read_files()

    assert machine.install(token, "--device", "pump-7", "--accept-deployments") == 1

    error = capsys.readouterr().err
    assert ("is not the authority" if fault == "wrong server" else "expired") in error
    assert "Nothing was installed or changed" in error
    assert machine.read_files() == before


def test_server_that_does_not_answer_leaves_no_file(machine: Machine) -> None:
    machine.monkeypatch.setattr(client, "_ask", refuse_connection)

    assert machine.install(machine.make_token(), "--device", "pump-7") != 0
    assert machine.read_files() == {}


def test_used_token_with_an_address_that_does_not_answer_keeps_the_old_address(machine: Machine) -> None:
    token = machine.make_token()
    assert machine.install(token, "--device", "pump-7") == 0
    before = machine.read_files()
    machine.monkeypatch.setattr(client, "_ask", refuse_connection)

    assert machine.install(replace(token, broker=parse_mqtt_url("mqtts://127.0.0.2:8883"))) != 0
    assert machine.read_files() == before


def test_joining_again_keeps_the_name_the_key_and_the_spool_folder(machine: Machine) -> None:
    token = machine.make_token()
    assert machine.install(token, "--device", "pump-7", "--dir", str(machine.home / "ssd")) == 0
    before = machine.read_files()

    assert machine.install(token) == 0
    assert machine.read_files() == before


def test_key_of_an_installation_that_failed_later_is_used_by_the_next_one(machine: Machine) -> None:
    def fail(*_arguments: object) -> None:
        raise StopError("the disk is full")

    token = machine.make_token()
    with machine.monkeypatch.context() as patch:
        patch.setattr(install, "install_version", fail)
        assert machine.install(token, "--device", "pump-7") == 1
    key = (machine.layout.scratch_identity / "key.pem").read_text()

    assert machine.install(token, "--device", "pump-7") == 0
    assert (machine.layout.identity / "key.pem").read_text() == key


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({"pid": 2, "bridge_answered": True}, ""),
        ({"pid": 1, "bridge_answered": True}, "the agent has not started"),
        ({"pid": 2, "connected": "mqtts://broker"}, "the broker accepts it, but no bridge answers"),
        ({"pid": 2, "last_error": "Connection refused"}, "Connection refused"),
    ],
)
def test_only_an_answer_to_the_new_agent_counts_as_first_contact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: dict[str, object], reason: str
) -> None:
    clock = ManualClock()
    monkeypatch.setattr(time, "sleep", clock.advance)
    (tmp_path / "agent-pump-7.json").write_text(json.dumps(status))

    assert first_contact.wait_for_first_contact(tmp_path, {1}, clock) == reason
    assert clock.monotonic_s() == (first_contact.WAIT_S if reason else 0)
