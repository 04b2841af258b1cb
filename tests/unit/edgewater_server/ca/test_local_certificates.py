"""Identity folders on the authority's own machine."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.tls.identity import client_context, holder_of
from edgewater_server.ca.local_certificates import Folders
from tests.kit.identities import DAY_S, LIFE_S, TestedAuthority


@pytest.fixture
def place(tmp_path: Path) -> TestedAuthority:
    """A fresh authority."""
    return TestedAuthority(tmp_path)


def test_a_folder_is_kept_fresh_and_its_service_told(place: TestedAuthority, tmp_path: Path) -> None:
    """The reload command runs once for each change; one that fails is told, and repeated until it succeeds."""
    folders, folder, told = Folders(place.authority), tmp_path / "mqtt", tmp_path / "told"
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
    assert holder_of(folder).until_s == place.now_s + LIFE_S
    assert (told.read_text(), (folder / "key.pem").read_text()) == ("\n\n", key)


def test_a_service_that_cannot_be_told_holds_up_the_rotation(place: TestedAuthority, tmp_path: Path) -> None:
    """While its reload fails, nobody can say that the service trusts the new authority."""
    folders, folder = Folders(place.authority), tmp_path / "mqtt"
    folders.issue("service:mqtt", [], folder, "false", place.now_s)
    place.authority.rotate(place.now_s)
    for _ in range(3):
        assert len(folders.refresh(place.now_s)) == 1
    with pytest.raises(StopError, match="service:mqtt"):
        place.authority.rotate(place.now_s)


def test_a_folder_that_is_gone(place: TestedAuthority, tmp_path: Path) -> None:
    """It is forgotten; one that is damaged is told, and hinders no other."""
    folders = Folders(place.authority)
    for name in ("a", "b", "c"):
        folders.issue(f"service:{name}", [], tmp_path / name, "", place.now_s)
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "b" / "certificate.pem").write_text("damaged")
    place.now_s += 61 * DAY_S
    (problem,) = folders.refresh(place.now_s)
    assert f"{tmp_path}/b" in problem
    assert holder_of(tmp_path / "c").until_s == place.now_s + LIFE_S
    assert len(folders.refresh(place.now_s)) == 1
