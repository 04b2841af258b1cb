"""Test what a bridge or mapping publishes about its devices, and what it takes over."""

from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import StopError
from edgewater.protocol.sharding import shard_of
from edgewater.system.clock import ManualClock
from stream_jobs.kafka.client import status_topic
from stream_jobs.presence.tracker import PresenceRecord, PresenceTracker
from stream_jobs.shared_status import presence_sharing as sharing
from stream_jobs.shared_status.log_clock import LogClock
from stream_jobs.shared_status.presence_sharing import SharedPresence
from stream_jobs.shared_status.publisher import DeviceList
from stream_jobs.shared_status.stack_id import STACK_ID_VARIABLE
from tests.support.fakes.status_topic import BRIDGE, FakeCluster, FakeReader
from tests.support.wait import until

SECOND_US = 1_000_000


class Service:
    """A tracker and its `SharedPresence`, with a publisher that only collects the lists."""

    def __init__(self, cluster: FakeCluster, name: str, shards: set[int] | None) -> None:
        self.connection = None
        self.instance = "new"
        self.log_clock = LogClock(ManualClock())
        self.accepts_devices = self.needs_complete_list = True
        self.lists: list[DeviceList] = []
        self.shards = shards
        self.mappings: sharing.OwnedMappings = frozenset()
        self.tracker = PresenceTracker(100)
        self.now_us = round(cluster.now_s * 1e6)
        publisher: Any = self
        self.shared = SharedPresence(
            publisher, name, self.tracker, None if shards is None else lambda: frozenset(shards)
        )

    def put_devices(self, devices: DeviceList) -> None:
        self.needs_complete_list = False
        self.lists.append(devices)

    def publish(self) -> dict[str, bool]:
        """Return whether each device of the next list is silent."""
        self.lists.clear()
        until(lambda: self.shared.exchange(self.now_us, self.mappings) or self.lists)
        return {device.device: device.silent for device in self.lists[0].devices}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    cluster = FakeCluster(tmp_path)
    monkeypatch.setattr(status_topic, "StatusReader", lambda _: FakeReader(cluster, 0))
    return cluster


def test_bridge_of_up_forgets_the_devices_of_lost_shards(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(STACK_ID_VARIABLE, "here")
    shards = {shard_of("pump"), shard_of("fan")}
    bridge = Service(cluster, "bridge", shards)
    for name in ("pump", "fan"):
        bridge.tracker.record_message(name, bridge.now_us)
    assert bridge.publish().keys() == {"pump", "fan"}

    shards.remove(shard_of("fan"))
    bridge.publish()
    assert [entry["device"] for entry in bridge.tracker.list_all()] == ["pump"]


def test_mapping_of_up_leaves_a_namesake_its_devices(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start("mapping").list_devices([PresenceRecord("door", round(cluster.now_s * 1e6), 1, 1000)])
    monkeypatch.setenv(STACK_ID_VARIABLE, "here")
    assert Service(cluster, "mapping", None).publish() == {}


def test_bridge_lists_all_devices_of_its_shards_and_then_only_changes(cluster: FakeCluster) -> None:
    bridge = Service(cluster, "bridge", {shard_of("pump"), shard_of("fan")})
    for second in range(-9, 1):
        for name in ("pump", "fan", "moved-away"):
            bridge.tracker.record_message(name, bridge.now_us + second * SECOND_US)
    assert bridge.publish() == {"pump": False, "fan": False}
    assert bridge.publish() == {}
    bridge.now_us += 20 * SECOND_US
    bridge.tracker.record_message("fan", bridge.now_us)
    assert bridge.publish() == {"fan": False}
    bridge.now_us += 11 * SECOND_US
    assert bridge.publish() == {"pump": True}
    assert not bridge.lists[0].is_complete


def test_long_list_is_followed_by_a_pause(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing, "DEVICES_PER_S", 0.1)
    mapping = Service(cluster, "mapping", None)
    mapping.tracker.record_message("pump", mapping.now_us)
    mapping.publish()
    mapping.shared.exchange(mapping.now_us)
    assert len(mapping.lists) == 1


def test_bridge_that_gains_shards_continues_from_the_lists_of_their_last_bridge(cluster: FakeCluster) -> None:
    old = cluster.start("bridge-2", 3600, **BRIDGE)
    seen_us = round(old.now_s * 1e6) - 100 * SECOND_US
    old.list_devices(
        [PresenceRecord(name, seen_us, 5, 1000, silent=name == "fan") for name in ("pump", "fan", "valve")]
    )
    cluster.start("mapping").list_devices([PresenceRecord("plug", seen_us)])
    shards: set[int] = set()
    bridge = Service(cluster, "bridge-1", shards)
    assert bridge.publish() == {}
    shards |= {shard_of("pump"), shard_of("fan"), shard_of("plug")}
    assert bridge.publish() == {"pump": False, "fan": True}
    assert {device.seen_us for device in bridge.lists[0].devices} == {bridge.now_us - 100 * SECOND_US}
    assert len(bridge.tracker) == 2
    bridge.now_us += 30 * SECOND_US
    assert bridge.publish() == {"pump": True}


def test_device_that_sent_once_since_the_move_keeps_its_sighting_and_gets_its_interval(cluster: FakeCluster) -> None:
    bridge = Service(cluster, "bridge-1", {shard_of("pump")})
    cluster.start("bridge-2", **BRIDGE).list_devices([PresenceRecord("pump", bridge.now_us - 9, 5, 1000, silent=True)])
    bridge.tracker.record_message("pump", bridge.now_us)
    assert bridge.publish() == {"pump": False}
    bridge.now_us += 30 * SECOND_US
    assert bridge.publish() == {"pump": True}


def test_mapping_takes_over_only_from_the_previous_process_of_its_name(cluster: FakeCluster) -> None:
    for name in ("mapping", "mapping-2"):
        cluster.start(name).list_devices([PresenceRecord(f"plug-of-{name}", round(cluster.now_s * 1e6), silent=True)])
    assert Service(cluster, "mapping", None).publish() == {"plug-of-mapping": True}


def test_new_owner_of_a_mapping_takes_over_its_devices_with_new_timeouts(cluster: FakeCluster) -> None:
    seen_us = round(cluster.now_s * 1e6) - 100 * SECOND_US
    owner = cluster.start("first", kind="mapping", mappings=[{"mapping": "plant", "role": "owner"}])
    owner.list_devices([PresenceRecord(name, seen_us, 5, 1000, silent=name == "fan") for name in ("pump", "fan")])
    other = cluster.start("other", kind="mapping", mappings=[{"mapping": "plant", "role": "standby"}])
    other.list_devices([PresenceRecord("plug", seen_us)])
    standby = Service(cluster, "second", None)
    assert standby.publish() == {}

    standby.mappings = frozenset({("plant", ("north",))})
    assert standby.publish() == {"pump": False, "fan": True}
    standby.now_us += 30 * SECOND_US
    assert standby.publish() == {"pump": True}


def test_new_owner_leaves_the_devices_of_another_sites_mapping_alone(cluster: FakeCluster) -> None:
    for site in ("north", "south"):
        owner = cluster.start(site, kind="mapping", mappings=[{"mapping": "plant", "source_ids": [site]}])
        owner.list_devices([PresenceRecord(f"pump-{site}", round(cluster.now_s * 1e6))])

    standby = Service(cluster, "second", None)
    standby.mappings = frozenset({("plant", ("north",))})
    assert standby.publish() == {"pump-north": False}


@pytest.mark.parametrize("shards", [{shard_of("pump"), shard_of("fan")}, None], ids=["bridge", "mapping"])
@pytest.mark.parametrize("stopped_s", [120, 7200])
def test_service_takes_over_all_devices_after_a_long_stop(
    cluster: FakeCluster, shards: set[int] | None, stopped_s: int
) -> None:
    old = cluster.start("service", **BRIDGE)
    seen_us = round(cluster.now_s * 1e6)
    old.list_devices([PresenceRecord("pump", seen_us, silent=True), PresenceRecord("fan", seen_us)])
    cluster.run(50)
    old.list_devices([PresenceRecord("fan", seen_us + 1)], is_complete=False)
    old.stop()
    cluster.run(stopped_s, 60)
    new = Service(cluster, "service", shards)
    new.instance = cluster.start("service", **BRIDGE).instance
    assert new.publish() == {"pump": True, "fan": False}


def test_bridge_that_may_not_read_the_topic_still_publishes(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(_: object) -> None:
        raise StopError("not authorized to Read")

    monkeypatch.setattr(status_topic, "StatusReader", refuse)
    bridge = Service(cluster, "bridge", {shard_of("pump")})
    bridge.tracker.record_message("pump", bridge.now_us)
    assert bridge.publish() == {"pump": False}
    assert "not authorized to Read" in caplog.text
