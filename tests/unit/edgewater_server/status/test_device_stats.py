"""Test reading the device lists of bridges and mappings."""

from pathlib import Path

import pytest

from edgewater_server.status.device_stats import collect_all_devices, read_presence_list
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


@pytest.mark.parametrize(
    ("fields", "offline_at"),
    [
        pytest.param({"online_at": 900.0}, None, id="online"),
        pytest.param({"offline_at": 960.0, "returned_at": 100.0}, 960.0, id="last will"),
        pytest.param({"offline_at": 900.0}, None, id="heard after its will"),
        pytest.param({"offline_at": 960.0, "returned_at": 949.0}, None, id="sleeps between its messages"),
        pytest.param({"offline_at": 960.0, "returned_at": 949.0, "usual_s": 2.0}, 960.0, id="fails after a start"),
        pytest.param({"online_at": 900.0, "bridged_topic": "z/plug", "bridge_offline_at": 970.0}, 970.0, id="bridge"),
    ],
)
def test_device_is_offline_after_a_last_will_that_is_neither_refuted_nor_usual(tmp_path, fields, offline_at):
    files = {"mapping-devices": {"pid": 1, "devices": [{"device": "plug", "seen_at": 950.0, "usual_s": 300, **fields}]}}
    observation = StackObservation(str(tmp_path), 1000.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    assert collect_all_devices(observation)["plug"].get("offline_at") == offline_at
