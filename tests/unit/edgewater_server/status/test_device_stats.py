"""Test reading the device lists that another version of a bridge wrote."""

from __future__ import annotations

from pathlib import Path

from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.observation import StackObservation
from tests.support.data.statuses import parse_statuses


def test_presence_list_tolerates_missing_and_unknown_keys(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    files = {
        "old-devices": {"pid": 1, "devices": [{"device": "pump", "seen_at": 90.0}, {"device": "never seen"}]},
        "new-devices": {"pid": 2, "at": 99.0, "devices": [{"device": "fan", "seen_at": 95.0, "added_later": {}}]},
        "empty-devices": {"pid": 3},
    }
    observation = StackObservation(str(tmp_path), 100.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    defaults = {"ended": False, "silent": False, "regular": False, "usual_s": 0}
    assert read_presence_list(observation) == {
        "at": 99.0,
        "known": 2,
        "devices": [{"device": "pump", "seen_at": 90.0, **defaults}, {"device": "fan", "seen_at": 95.0, **defaults}],
    }
