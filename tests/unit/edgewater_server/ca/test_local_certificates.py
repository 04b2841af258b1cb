"""Test the certificate folders that the CA manages on its own machine."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.tls.identity import client_context, read_certificate_info
from edgewater_server.ca.local_certificates import CertificateFolders
from tests.kit.identities import DAY_S, LIFE_S, TestedAuthority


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
