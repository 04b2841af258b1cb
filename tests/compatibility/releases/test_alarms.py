"""Test a lake written by commit 2a3e8d6. It has five readings of 95, an open and notified alarm, and a step's state."""

from __future__ import annotations

import tarfile
from pathlib import Path

from tests.component.edgewater_server.alarms.test_service import HOT, AlarmSetup, readings
from tests.support.data.keyed_steps import build_changes_job, catch_up, start_steps


def test_open_alarm_is_not_notified_again_and_step_state_continues(tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).with_name("2a3e8d6-alarms.tar.xz")) as sample:
        sample.extraction_filter = getattr(tarfile, "data_filter", None)
        sample.extractall(tmp_path)  # noqa: S202 - our own
    stack = AlarmSetup(tmp_path, HOT)
    for seq, value in ((10, 90), (11, 20)):
        assert stack.texts() == []
        stack.lake.write({"readings": readings(value, seq=seq, ago_s=0)})
        stack.start_service().run_once()
    (text,) = stack.texts()
    assert text.startswith("Over: boiler-1: temperature 95, above 80")
    catch_up(start_steps(stack.lake, build_changes_job()))
    found = stack.lake.snapshot().query("FROM changes ORDER BY ts").arrow()
    assert found["number"].to_pylist() == [2, 3, 3, 4, 5, 6, 6, 7]
