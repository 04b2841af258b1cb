"""Test the order in which `up` starts its services while the bridge catches up with a long log."""

import io
from collections.abc import Callable
from pathlib import Path

import pytest

from edgewater.status.base import Status
from edgewater.status.decoding import parse_status
from edgewater.status.ingest import BridgeStatus
from edgewater_server.stack.up import UpCommand
from edgewater_server.stack.up_options import UpOptions


def test_mappings_start_before_up_waits_for_the_catch_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = tmp_path / "plant.toml"
    config.write_text('[[mappings]]\nname = "sensors"\ntopic = "sensors/+"\ndevice = "{1}"\n')
    up = UpCommand(UpOptions(directory=tmp_path, config=config, mqtt_port=0, http_port=0), io.StringIO())
    events = []

    def wait_ready(name: str, _timeout_s: float, ready: Callable[[Status], object] = bool, *_, **__) -> Status:
        if name == "bridge" and not ready(BridgeStatus(ready=False, progress="catching up")):
            events.append("caught up")
        return parse_status(name, {"host": "127.0.0.1", "port": 1})

    monkeypatch.setattr(up._stack.supervisor, "_spawn", lambda service: events.append(service.name))
    monkeypatch.setattr(up._stack.supervisor, "wait_ready", wait_ready)
    with up._stack:
        up._start()

    assert events.index("mapping") < events.index("caught up")
