"""Test that `agent install` asks the server first, and changes nothing unless it gets a certificate."""

import io
import json
import time
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edge_agent.install import board_name, device_change, first_contact, install
from edge_agent.install.paths import InstallLayout, user_layout
from edge_agent.install.program_files import ProgramFiles
from edge_agent.install.steps import InstallAction, write_file
from edge_agent.install.uninstall import count_unsent
from edge_agent.spool.spool import Spool
from edgewater.cli.main import main
from edgewater.errors import RetryError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.system.clock import ManualClock
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.join_token import JoinToken
from edgewater_server.fleet.ca.authority import ANY_DEVICE
from tests.support.data.spooled import append_batches, batch, open_spool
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
    assert (machine.layout.identity / "joined.url").read_text() == "mqtts://127.0.0.1:8883\n"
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


@pytest.mark.parametrize("line", ["mqtt_urls =", "broker_return_s = 60\nmqtt ="])
def test_joining_again_keeps_the_spool_folder_of_settings_with_an_old_name(machine: Machine, line: str) -> None:
    token = machine.make_token()
    assert machine.install(token, "--device", "pump-7", "--dir", str(machine.home / "ssd")) == 0
    text = machine.layout.settings.read_text()
    assert "\nmqtt =" in text
    machine.layout.settings.write_text(text.replace("\nmqtt =", f"\n{line}"))

    assert machine.install(token) == 0
    assert f'dir = "{machine.home / "ssd"}"' in machine.layout.settings.read_text()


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


def install_original(machine: Machine, token: JoinToken) -> Spool:
    """Install a device with three unsent rows and a secret, and return its open spool."""
    spool = open_spool(machine.layout.spool)
    append_batches(spool, batch(rows=3))
    write_file(machine.layout.spool / "deployments" / "state.json", "s3cret", 0o600)
    assert machine.install(token, "--device", spool.device) == 0
    return spool


@pytest.mark.parametrize("has_new_token", [False, True])
def test_clone_gets_its_own_key_and_keeps_only_the_settings(machine: Machine, has_new_token: bool) -> None:
    token = machine.make_token()
    original = install_original(machine, token)
    original.close()
    settings = machine.layout.settings.read_text() + "clock_wait_s = 7\n"
    machine.layout.settings.write_text(settings)
    key = (machine.layout.identity / "key.pem").read_bytes()
    records = machine.ca.authority.store.certificates(original.device)

    assert machine.install(machine.make_token() if has_new_token else token, "--device", "copy", "--discard") == 0

    assert read_certificate_info(machine.layout.identity).name == "copy"
    assert key not in machine.read_files().values()
    assert not list(machine.layout.spool.glob("[!.]*"))
    assert machine.layout.settings.read_text() == settings.replace(f'"{original.device}"', '"copy"')
    assert machine.ca.authority.store.certificates(original.device) == records


def test_unsent_rows_or_a_refused_name_leave_a_clone_unchanged(
    machine: Machine, capsys: pytest.CaptureFixture[str]
) -> None:
    token = machine.make_token()
    install_original(machine, token).close()
    machine.ca.authority.store.set_settings(own_device="taken")
    before = machine.read_files()

    assert machine.install(token, "--device", "copy") == 1
    assert "3 unsent rows" in capsys.readouterr().err
    assert machine.install(token, "--device", "taken", "--discard") == 1
    assert machine.install(token, "--discard") == 0

    assert machine.read_files() == before
    assert not machine.ca.authority.store.certificates("copy")


@pytest.mark.parametrize("next_name", ["copy", "third", None])
def test_agent_that_stops_with_unsent_rows_restarts_and_any_name_can_follow(
    machine: Machine, next_name: str | None
) -> None:
    token = machine.make_token()
    original = install_original(machine, token)
    restarted: list[InstallLayout] = []
    with machine.monkeypatch.context() as patch:
        patch.setattr(device_change, "stop_agent", lambda *_: original.close())
        patch.setattr(device_change, "restart_agent", restarted.append)
        assert machine.install(token, "--device", "copy") == 1

    assert restarted
    assert count_unsent(machine.layout.spool) == (1, 3)
    assert read_certificate_info(machine.layout.identity).name == original.device

    name = next_name or original.device
    assert machine.install(token, "--device", name, "--discard") == 0
    assert read_certificate_info(machine.layout.identity).name == name


def test_one_time_token_outlasts_attempts_with_a_wrong_name(machine: Machine) -> None:
    token = replace(machine.make_token(), token=machine.ca.token("pump-7"))

    assert [machine.install(token, "--device", name) for name in ("typo", "typo", "pump-7")] == [1, 1, 0]


@pytest.mark.parametrize(("taken", "name"), [("other", "raspberrypi"), ("raspberrypi", "raspberrypi-3f9a01c2")])
def test_board_adds_its_serial_number_to_a_factory_hostname_that_is_taken(
    machine: Machine, tmp_path: Path, taken: str, name: str
) -> None:
    (tmp_path / "serial").write_text("100000003f9a01c2\0")
    machine.monkeypatch.setattr(board_name, "SERIAL_NUMBER", tmp_path / "serial")
    machine.monkeypatch.setattr("socket.gethostname", lambda: "raspberrypi")
    machine.ca.authority.store.set_settings(own_device=taken)

    assert machine.install(machine.make_token(), "--device", taken) == 1
    assert machine.install(machine.make_token()) == 0
    assert read_certificate_info(machine.layout.identity).name == name


@pytest.mark.parametrize(("required", "status"), [("", 0), ("1", 1)], ids=["plain install", "install line"])
def test_silent_server_fails_only_the_install_line(
    machine: Machine, capsys: pytest.CaptureFixture[str], required: str, status: int
) -> None:
    machine.monkeypatch.setenv("EDGEWATER_REQUIRE_CONTACT", required)
    machine.monkeypatch.setattr(InstallLayout, "is_managed_by_systemd", True)
    machine.monkeypatch.setattr(install, "restart_step", lambda _layout: InstallAction("start it", lambda: None))
    machine.monkeypatch.setattr(first_contact, "WAIT_S", 0)

    assert main(["agent", "install", "--user", "--join", machine.make_token().text(), "--device", "pump-7"]) == status
    assert "keeps trying mqtts://127.0.0.1:8883" in "".join(capsys.readouterr())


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
