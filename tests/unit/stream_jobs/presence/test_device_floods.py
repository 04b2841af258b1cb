"""A mapping that makes a device of each message is named in the status, and a real fleet only until it sends again."""

from pathlib import Path

import pytest

from edgewater.text.name_patterns import FLOOD_AGE_MAX_US, FLOOD_NAMES_MIN
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status.presence_files import PresenceFiles

S = 1_000_000
NAMES = [f"acme-{number}" for number in range(5000, 5000 + FLOOD_NAMES_MIN)]


def track_flood(devices_max: int = 10_000) -> PresenceTracker:
    tracker = PresenceTracker(devices_max)
    for at_s in (0, 5):
        tracker.record_batch("acme-boiler", at_s * S, 1, 0, "acme")
    for name in NAMES:
        tracker.record_batch(name, 10 * S, 1, 0, "acme")
    return tracker


def list_warnings(tracker: PresenceTracker, now_us: int = 20 * S) -> list[str]:
    return [notice["text"] for notice in tracker.status_fields(now_us)["notices"]]


def test_flood_is_named_with_a_command_also_after_a_restart_until_it_is_old(tmp_path: Path) -> None:
    tracker = track_flood()
    (text,) = list_warnings(tracker)
    assert text.startswith("mapping acme has made 1,000 device names")
    assert text.endswith("edgewater devices delete-readings 'acme-[0-9]*'")

    PresenceFiles(str(tmp_path), "mapping", tracker, 20 * S).write_last(20 * S)
    restarted = PresenceTracker(10_000)
    PresenceFiles(str(tmp_path), "mapping", restarted, 20 * S)
    assert list_warnings(restarted)[0].endswith("'acme-[0-9]*'")
    assert list_warnings(restarted, 11 * S + FLOOD_AGE_MAX_US) == []


@pytest.mark.parametrize("times_s", [[70], [10.4, 10.8, 11.2]])
def test_fleet_is_no_flood_once_it_sends_again(times_s: list[float]) -> None:
    tracker = track_flood()
    for at_s in times_s:
        assert list_warnings(tracker)
        for name in NAMES:
            tracker.record_batch(name, round(at_s * S), 1, 0, "acme")
    assert list_warnings(tracker) == []


def test_flood_evicts_its_own_names_and_not_real_devices() -> None:
    tracker = track_flood(FLOOD_NAMES_MIN + 1)
    tracker.record_batch("acme-9999", 11 * S, 1, 0, "acme")
    assert {entry["device"] for entry in tracker.list_all()} == {"acme-boiler", *NAMES[1:], "acme-9999"}


def test_reader_of_a_cluster_forgets_deleted_devices_that_the_mapping_goes_on_listing() -> None:
    tracker = track_flood()
    tracker.record_batch("acme-9999", 16 * S, 1, 0, "acme")
    tracker.track_changes()
    reader = PresenceTracker(10_000)

    def mirror_and_list_warnings() -> list[str]:
        for record in tracker.take_records(20 * S, only_changed=False):
            reader.mirror(record)
        return list_warnings(reader)

    assert mirror_and_list_warnings()
    reader.expectations = Expectations(deleted_us={"acme-[0-9]*": 15 * S})
    for _ in range(2):
        assert mirror_and_list_warnings() == []
        assert {entry["device"] for entry in reader.list_all()} == {"acme-boiler", "acme-9999"}
