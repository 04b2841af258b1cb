"""Test the certificate folders that the CA manages on its own machine."""

import shutil
import time
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.tls.identity import client_context, read_certificate_info
from edgewater.tls.service_context import verify_server_identity
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack_files.configuration import StackConfig
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority


@pytest.fixture
def place(tmp_path: Path) -> TestedAuthority:
    """Create a new CA."""
    return TestedAuthority(tmp_path)


def test_reload_command_runs_once_per_change_and_is_retried_after_a_failure(
    place: TestedAuthority, tmp_path: Path
) -> None:
    folders, folder, told = CertificateFolders(place.authority), tmp_path / "mqtt", tmp_path / "told"
    folders.issue(
        "service:mqtt", ["mqtt.example"], folder, f"sh -c 'test -d {tmp_path}/up && echo >> {told}'", place.now_s
    )
    client_context(folder)
    key = (folder / "key.pem").read_text()
    (problem,) = folders.refresh(place.now_s)
    assert "reload command" in problem
    assert "exited with 1" in problem
    (tmp_path / "up").mkdir()
    assert folders.refresh(place.now_s) == folders.refresh(place.now_s) == []
    assert told.read_text() == "\n"
    place.now_s += 61 * DAY_S
    assert folders.refresh(place.now_s) == []
    assert read_certificate_info(folder).until_s == place.now_s + LIFE_S
    assert (told.read_text(), (folder / "key.pem").read_text()) == ("\n\n", key)


def test_issuing_again_replaces_the_key_only_if_it_was_revoked(place: TestedAuthority, tmp_path: Path) -> None:
    def issue() -> str:
        CertificateFolders(place.authority).issue("service:mqtt", ["mqtt.example"], tmp_path / "mqtt", "", place.now_s)
        return (tmp_path / "mqtt" / "key.pem").read_text()

    key = issue()
    assert issue() == key
    place.authority.revoke("service:mqtt", place.now_s)
    assert issue() != key


def test_revoking_a_local_server_succeeds_and_reaches_local_clients(place: TestedAuthority, tmp_path: Path) -> None:
    folders = CertificateFolders(place.authority)
    for role in ("mqtt", "bridge"):
        folders.issue(f"service:{role}", [], tmp_path / role, "", int(time.time()))
    assert main(["ca", "revoke", "service:mqtt", "--dir", str(tmp_path / "ca")]) == 0
    assert (tmp_path / "bridge" / "revoked.pem").read_text() == place.authority.revoked
    (problem,) = folders.refresh(int(time.time()), report_revoked=True)
    assert "was revoked; issue service:mqtt again" in problem


def test_servers_of_a_stack_have_their_own_names_and_replace_revoked_certificates(tmp_path: Path) -> None:
    place = TestedAuthority(tmp_path, int(time.time()))
    folders = {"service:mqtt": "broker", "service:controller": "identities/controller", "service:console": "console"}
    for _ in range(2):
        RemoteDeviceAccess(tmp_path, "127.0.0.1", StackConfig(None), "own").prepare_controller(1)
        RemoteAccess(tmp_path, "127.0.0.1")
        for name, folder in folders.items():
            (tmp_path / folder / "revoked.pem").write_text(place.authority.revoked)
            assert verify_server_identity(str(tmp_path / folder), "127.0.0.1") == name
            place.authority.revoke(name, place.now_s)


def test_failing_reload_blocks_the_rotation(place: TestedAuthority, tmp_path: Path) -> None:
    """Until the service has reloaded, it is not known to trust the new CA."""
    folders, folder = CertificateFolders(place.authority), tmp_path / "mqtt"
    folders.issue("service:mqtt", [], folder, "false", place.now_s)
    place.authority.rotate(place.now_s)
    for _ in range(3):
        assert len(folders.refresh(place.now_s)) == 1
    with pytest.raises(StopError, match="service:mqtt"):
        place.authority.rotate(place.now_s)


def test_deleted_folder_is_forgotten_and_a_damaged_one_does_not_block_others(
    place: TestedAuthority, tmp_path: Path
) -> None:
    folders = CertificateFolders(place.authority)
    for name in ("a", "b", "c"):
        folders.issue(f"service:{name}", [], tmp_path / name, "", place.now_s)
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "b" / "certificate.pem").write_text("damaged")
    place.now_s += 61 * DAY_S
    (problem,) = folders.refresh(place.now_s)
    assert f"{tmp_path}/b" in problem
    assert read_certificate_info(tmp_path / "c").until_s == place.now_s + LIFE_S
    assert len(folders.refresh(place.now_s)) == 1
