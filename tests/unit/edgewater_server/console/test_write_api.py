"""Test the changes that the console makes to alarms."""

from datetime import UTC, datetime

import pyarrow as pa

from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA, list_alarms
from edgewater_server.console.write_api import apply_change
from lake.commits import open_commits
from lake.devices.registry import read_registry
from lake.transaction_log.background_publisher import PollIntervals


def test_closed_alarm_is_listed_as_ended_even_if_the_service_is_not_running(tmp_path) -> None:
    now = datetime.now(UTC)
    with open_commits(tmp_path / "lake", create=True) as lake:
        row = {"alarm": 1, "changed_at": now, "state": "raised", "told": ""}
        lake.write({ALARMS: pa.Table.from_pylist([row], SCHEMA)})
    apply_change(tmp_path, "close", b'{"alarm": 1}', "anna")
    with open_commits(tmp_path / "lake") as lake:
        (alarm,) = list_alarms(lake.snapshot(), now)
    assert (alarm["state"], alarm["reason"]) == ("ended", "closed by anna")


def test_change_is_visible_when_it_returns_even_if_another_process_publishes_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("lake.commits.NEAR", PollIntervals(0.1, 0.1))  # as slow as the leader on another machine
    now = datetime.now(UTC)
    with open_commits(tmp_path / "lake", create=True) as leader:
        row = {"alarm": 1, "changed_at": now, "state": "raised", "told": ""}
        leader.write({ALARMS: pa.Table.from_pylist([row], SCHEMA)})
        apply_change(tmp_path, "confirm", b'{"alarm": 1}', "anna")
        assert list_alarms(leader.snapshot(), now)[0]["confirmed_by"] == "anna"
        apply_change(tmp_path, "register", b'{"device": "pump", "values": {"site": "north"}}', "anna")
        assert read_registry(leader.snapshot())["pump"].values == {"site": "north"}
