"""Test that the silence of a mapping's devices is no problem if it has `watch = false`."""

from collections import Counter
from pathlib import Path

import pytest

from edgewater.text.name_patterns import FLOOD_NAMES_MIN
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.liveness.activity import DeviceActivity
from stream_jobs.presence.eviction import REPLACEMENTS_PER_S
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceTracker
from tests.support.fakes.mapping_service import open_service

SECOND_US = 1_000_000
LATER_US = 600 * SECOND_US
COLUMNS = 'stream = "clicks"\ncolumns = { page = "string" }\n'


def make_tracker(*sightings):
    """Return a tracker that has seen each (device, mapping) every two seconds for a while."""
    tracker = PresenceTracker(10_000)
    tracker.set_watched({"clicks": False, "sensors": True})
    for second in range(2, 40, 2):
        for device, mapping in sightings:
            tracker.record_batch(device, second * SECOND_US, 1, 0, mapping)
    return tracker


def list_states(tracker):
    entries = tracker.status_fields(LATER_US)["devices"]
    return {entry["device"]: state for entry in entries for state in ("silent", "excused") if entry.get(state)}


@pytest.mark.parametrize(
    ("keys", "watch"),
    [
        (COLUMNS, False),
        (COLUMNS + "watch = true", True),
        (COLUMNS + 'device = "{field:id}"', True),
        (COLUMNS + 'preset = "zigbee2mqtt"', True),
        ("", True),
        ("watch = false", False),
    ],
)
def test_only_keys_of_records_with_columns_are_unwatched_by_default(keys, watch):
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\nkafka = "clicks"\n{keys}')
    assert mapping.watch is watch


def test_silence_is_excused_unless_another_mapping_or_the_registry_expects_the_device():
    tracker = make_tracker(("ann", "clicks"), ("bob", "clicks"), ("pump", "sensors"), ("pump", "clicks"))
    tracker.expectations = Expectations(expected={"bob": True})
    assert list_states(tracker) == {"ann": "excused", "bob": "silent", "pump": "silent"}


def test_silence_stays_excused_after_a_restart_without_the_mapping_and_on_another_host():
    tracker = make_tracker(("ann", "clicks"))
    restarted, remote = PresenceTracker(10), PresenceTracker(10)
    restarted.load_previous(tracker.status_fields(LATER_US), LATER_US)
    restarted.set_watched({"renamed": False})
    tracker.track_changes()
    remote.mirror(*tracker.take_records(LATER_US, only_changed=False))
    assert list_states(restarted) == list_states(remote) == {"ann": "excused"}


@pytest.mark.parametrize(("mapping", "replaced"), [("clicks", REPLACEMENTS_PER_S), ("sensors", 3000)])
def test_flood_of_unwatched_keys_replaces_few_devices_and_the_known_ones_keep_their_presence(mapping, replaced):
    tracker = make_tracker(("ann", mapping))

    def send(second, prefix, count):
        names = [*(f"{prefix}-{number}" for number in range(count)), "ann"]
        DeviceActivity(rows=Counter(names), mapping=mapping).record_in(tracker, second * SECOND_US)
        assert tracker.was_seen_after("ann", second * SECOND_US - 1)
        return sum(tracker.was_seen_after(name, 0) for name in names[:-1])

    assert send(40, "first", 9999) == 9999
    assert send(42, "second", 700) + send(42, "third", 2300) == replaced
    assert send(44, "fourth", 500) == 500
    assert len(tracker) == 10_000


def test_edit_of_watch_applies_to_devices_that_are_silent_already():
    tracker = make_tracker(("ann", "clicks"), ("pump", "sensors"))
    tracker.set_watched({"clicks": True, "sensors": False})
    assert list_states(tracker) == {"ann": "silent", "pump": "excused"}


@pytest.mark.parametrize(("mapping", "warnings"), [("clicks", 0), ("sensors", 1)])
def test_keys_that_are_used_once_are_no_flood_of_device_names(mapping, warnings):
    tracker = make_tracker()
    for number in range(FLOOD_NAMES_MIN):
        tracker.record_batch(f"order-{number}", SECOND_US, 1, 0, mapping)
    assert len(tracker.status_fields(SECOND_US)["notices"]) == warnings


def test_service_passes_watch_to_its_devices(tmp_path):
    with open_service(tmp_path, 'topic = "+"\ndevice = "{0}"\nwatch = false') as site:
        site.send("ann", {"page": 1})
        site.service._write_devices()
        assert [entry.get("unwatched") for entry in site.service._devices.list_all()] == [True]
