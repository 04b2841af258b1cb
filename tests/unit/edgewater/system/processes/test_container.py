"""The data folder and the host name in a container. tests/e2e/containers tries real mounts."""

import socket
from pathlib import Path

import pytest

from edge_agent.settings import AgentSettings, resolve_device_name
from edgewater.system.files import mounts
from edgewater.system.processes.container import CONTAINER_VARIABLE, get_stable_hostname, prepare_volume


def test_replaced_container_keeps_the_first_device_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(CONTAINER_VARIABLE, "1")
    directory = tmp_path / "volume" / "spool"
    for hostname in ("first", "second"):
        monkeypatch.setattr(socket, "gethostname", lambda hostname=hostname: hostname)
        prepare_volume(directory)
        assert resolve_device_name(AgentSettings(dir=directory)) == "first"
    assert resolve_device_name(AgentSettings(dir=directory, device="chosen")) == "chosen"
    monkeypatch.delenv(CONTAINER_VARIABLE)
    assert get_stable_hostname(directory) == "second"


def test_nothing_is_created_outside_a_container(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(CONTAINER_VARIABLE, raising=False)
    prepare_volume(tmp_path / "spool")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("kind", "warns"), [("fakeowner", True), ("ext4", False)])
def test_data_in_a_bind_mount_of_docker_desktop_causes_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, kind: str, warns: bool
) -> None:
    (tmp_path / "mounts").write_text(f"overlay / overlay rw 0 0\n/run/host_mark/Users {tmp_path} {kind} rw 0 0\n")
    monkeypatch.setattr(mounts, "_MOUNTS", tmp_path / "mounts")
    monkeypatch.setenv(CONTAINER_VARIABLE, "1")

    prepare_volume(tmp_path / "spool")

    assert ("use a named volume" in caplog.text) == warns
