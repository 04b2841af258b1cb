"""A console that starts late shows the past that `edgewater up` has recorded."""

import io
import time
from pathlib import Path

import pytest

from edgewater.status.ingest import BridgeStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.console.monitoring.overview_history import INTERVAL_S
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.stack.up import UpCommand, UpOptions


def test_console_continues_the_history_of_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    up = UpCommand(UpOptions(directory=tmp_path), io.StringIO())
    up._state, up._status = "running", StatusFile(tmp_path / "run", "up")
    bridge, started_s = StatusFile(tmp_path / "run", "bridge"), time.time()
    for step, (rows, ready) in enumerate([(0, True), (30, False), (90, False), (90, False)]):
        monkeypatch.setattr(time, "time", lambda step=step: started_s + min(step, 2) * INTERVAL_S)
        bridge.write(BridgeStatus(durable_rows=rows, ready=ready, mqtt="away", log="here"))
        up._status_at_s = up._output._alerts_at_s = 0.0
        up._on_check()

    overview = StatusPoller(tmp_path).get_overview()

    assert overview["log"]["past"] == [30 / INTERVAL_S, 60 / INTERVAL_S]
    assert {one["title"]: one["since"] for one in overview["needs"]} == {"bridge does not work": started_s + INTERVAL_S}
