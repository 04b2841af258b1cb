"""A full tracker forgets devices of the mapping that makes the new names."""

import pytest

from stream_jobs.presence.tracker import PresenceTracker

S = 1_000_000


@pytest.mark.parametrize("messages_per_name", [1, 2])
@pytest.mark.parametrize("plant_count", [2, 45])
def test_new_names_of_one_mapping_evict_no_device_of_another(plant_count: int, messages_per_name: int) -> None:
    tracker = PresenceTracker(50)
    plant = {f"plant-{number}" for number in range(plant_count)}
    for at_s in range(30):
        for name in plant:
            tracker.record_batch(name, at_s * S, 1, 0, "plant")
    for number in range(200):
        for message in range(messages_per_name):
            tracker.record_batch(f"acme-{number}", (100 + 10 * number + 5 * message) * S, 1, 0, "acme")
    tracker.record_batch("plant-new", 5000 * S, 1, 0, "plant")

    listed = {entry["device"] for entry in tracker.list_all()}
    assert len(listed) == 50
    assert listed >= plant | {"plant-new", "acme-199"}


def test_mapping_gives_up_names_seen_once_before_its_silent_device() -> None:
    tracker = PresenceTracker(3)
    for at_s in (0, 5):
        tracker.record_batch("boiler", at_s * S, 1, 0, "acme")
    for number in range(5):
        tracker.record_batch(f"id-{number}", 100 * S, 1, 0, "acme")
    assert {entry["device"] for entry in tracker.list_all()} == {"boiler", "id-3", "id-4"}
