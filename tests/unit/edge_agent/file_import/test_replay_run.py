"""Test replays of files with many devices."""

from __future__ import annotations

from pathlib import Path

import pytest

from edge_agent.file_import import replay_run
from edgewater.errors import StopError
from tests.kit.replay_world import Site


def test_extra_devices_are_sent_in_later_passes_up_to_the_device_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.file_import.replay_run.OPEN_SENDERS_MAX", 2)
    monkeypatch.setattr(replay_run, "DEVICES_MAX", 3)
    for devices in (4, 5):
        site = Site(tmp_path / str(devices), device_column="d", columns=("a",))
        site.file.parent.mkdir()
        site.file.write_text("t,d,a\n" + "".join(f"{n},d{n},1\n" for n in range(1, devices + 1)))
        if devices == 4:
            assert site.run().devices == 4, "one has a lane, three come later"
        else:
            with pytest.raises(StopError, match="more than 3 devices"):
                site.run()
