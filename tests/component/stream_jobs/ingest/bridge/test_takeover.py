"""Test that a bridge catches up on the partitions that it gains, at a cost that does not depend on its age."""

from collections.abc import Iterator

import pytest

from edgewater.protocol.acknowledgements import INVITATION, decode_acknowledgement
from edgewater.protocol.shard_tables import encode_table, next_shard_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES, ack_topic
from edgewater.system.clock import ManualClock
from stream_jobs.failover import BROKEN_AFTER_S
from stream_jobs.ingest.bridge import catch_up, shard_assignment
from stream_jobs.ingest.bridge.links import BridgeLinks
from stream_jobs.ingest.bridge.partition_state import BridgePartitionState
from stream_jobs.ingest.bridge.service import BridgeService
from stream_jobs.shard_sets import parse_shards
from tests.support.fakes.bridge_harness import BridgeHarness

ALL = parse_shards("0-255")
CHECKPOINT_RECORDS = 5
"""The setting of the bridges in `BridgeHarness`."""


class Takeover:
    """One device, an active bridge, and a standby that started before the device did."""

    def __init__(self) -> None:
        self.harness = BridgeHarness(0, bridges=2, devices=1, partitions=2)
        self.device = self.harness.devices[0]
        self.shard = shard_of(self.device.name)
        self.partition = self.harness.log.tables()[0].partitions[self.shard]
        self.harness.turn(0)
        self.harness.turn(1)
        self.assign(1, frozenset())

    @property
    def standby(self) -> BridgeService:
        bridge = self.harness.bridges[1]
        assert bridge is not None
        return bridge

    def assign(self, index: int, shards: frozenset[int]) -> None:
        bridge = self.harness.bridges[index]
        assert bridge is not None
        bridge._assignment._fixed = shards
        self.harness.turn(index)

    def send(self, batches: int) -> None:
        self.device.accepted += batches
        self.harness.settle()

    def take_over(self, shards: frozenset[int] = ALL) -> None:
        self.assign(0, ALL - shards)
        self.harness.to_devices.clear()
        self.assign(1, shards)

    def move_shard(self) -> None:
        """Write a table that puts the device's shard in the other partition."""
        last = self.harness.log.tables()[-1]
        partitions = list(last.partitions)
        partitions[self.shard] = 1 - partitions[self.shard]
        self.harness.log.append(LOG_TABLES, 0, None, encode_table(next_shard_table(last, partitions)))
        self.harness.clock.advance(1.0)

    def trim_log(self) -> None:
        """Let the active bridge write a checkpoint, and delete all records but the last."""
        self.harness.clock.advance(1.0)
        self.send(0)
        self.send(0)
        end = self.harness.log.part(LOG_BATCHES, self.partition).synced
        self.harness.log.delete_before(LOG_BATCHES, self.partition, end - 1)

    def is_device_invited(self) -> bool:
        topic = ack_topic(self.device.name)
        return any(
            name == topic and decode_acknowledgement(payload).nonce == INVITATION
            for name, payload in self.harness.to_devices
        )


@pytest.fixture
def takeover() -> Iterator[Takeover]:
    scenario = Takeover()
    yield scenario
    scenario.send(3)
    scenario.harness.check_now()
    scenario.harness.close()
    assert scenario.device.trimmed == scenario.device.accepted


@pytest.mark.parametrize("batches", [3, 60])
def test_standby_invites_devices_that_came_after_its_start_and_reads_little(takeover: Takeover, batches: int) -> None:
    takeover.send(batches)
    takeover.take_over()
    assert takeover.is_device_invited()
    assert takeover.standby.ready
    takeover.send(1)
    assert takeover.standby._counters.read_back <= CHECKPOINT_RECORDS
    takeover.harness.check_end()


def test_bridge_with_a_quiet_shard_in_the_partition_catches_up_too(takeover: Takeover) -> None:
    partitions = takeover.harness.log.tables()[0].partitions
    quiet = max(shard for shard in ALL - {takeover.shard} if partitions[shard] == takeover.partition)
    takeover.take_over(frozenset({quiet}))
    takeover.send(60)
    followed = takeover.standby._counters.read_back  # It follows the partition at each checkpoint interval.
    takeover.take_over()
    assert takeover.is_device_invited()
    assert takeover.standby._counters.read_back - followed <= CHECKPOINT_RECORDS


def test_standby_does_not_repeat_a_move_that_was_made_after_its_start(takeover: Takeover) -> None:
    takeover.send(30)
    takeover.move_shard()
    takeover.send(30)
    end = takeover.harness.log.part(LOG_BATCHES, takeover.partition).synced
    takeover.take_over(frozenset({takeover.shard}))
    takeover.send(1)
    assert takeover.harness.log.part(LOG_BATCHES, takeover.partition).synced == end
    assert takeover.standby._counters.read_back <= CHECKPOINT_RECORDS
    takeover.harness.check_end()


def test_bridge_restores_the_target_partition_before_it_moves_a_shard_there(takeover: Takeover) -> None:
    takeover.send(60)
    partitions = list(takeover.harness.log.tables()[0].partitions)
    moving = partitions.index(1 - takeover.partition)
    takeover.take_over(frozenset({moving}))
    takeover.shard = moving
    takeover.move_shard()
    takeover.send(0)
    takeover.send(1)
    assert takeover.harness.log.deduplicate(takeover.partition).owns_shard(moving)
    assert takeover.standby._counters.read_back < 30


@pytest.mark.parametrize("batches", [3, 60])
def test_trimmed_log_raises_no_alert_at_a_reconnect_or_a_takeover(takeover: Takeover, batches: int) -> None:
    takeover.send(batches)
    takeover.trim_log()
    takeover.standby._bridge_log._suspect_truncation()
    takeover.harness.clock.advance(1.0)
    takeover.harness.turn(1)
    takeover.take_over()
    assert takeover.is_device_invited()
    assert takeover.standby._counters.status_fields()["alarm_count"] == 0


@pytest.mark.parametrize(("index", "is_invited"), [(0, True), (1, False)], ids=["active", "standby"])
def test_bridge_that_reconnects_invites_only_its_own_devices(takeover: Takeover, index: int, is_invited: bool) -> None:
    takeover.send(3)
    takeover.take_over()
    takeover.assign(1, frozenset())
    takeover.assign(0, ALL)
    takeover.send(3)
    takeover.harness.to_devices.clear()

    takeover.harness.bridges[index]._mqtt.connected_shards = set(ALL)
    takeover.harness.turn(index)
    assert takeover.is_device_invited() == is_invited


def test_takeover_during_an_outage_catches_up_when_the_log_is_back(takeover: Takeover) -> None:
    takeover.send(60)
    takeover.standby._bridge_log._schedule_retry(OSError("the log is down"))
    takeover.take_over()
    assert not takeover.is_device_invited()
    takeover.harness.clock.advance(1.0)
    takeover.harness.turn(1)
    assert takeover.is_device_invited()


@pytest.mark.parametrize(
    ("owner", "slow_step", "batches"),
    [(BridgePartitionState, "apply_read", 3), (catch_up, "restore_partition", 60)],
    ids=["reading records", "loading checkpoints"],
)
def test_slow_takeover_does_not_count_as_a_hung_loop(owner, slow_step, batches, monkeypatch) -> None:
    clock = ManualClock(0)
    monkeypatch.setattr(shard_assignment, "BridgeLinks", lambda: BridgeLinks(clock.monotonic_s))
    takeover = Takeover()
    takeover.send(batches)
    takeover.assign(0, frozenset())
    step, reports = getattr(owner, slow_step), []

    def take_step_slowly(*arguments):
        clock.advance(BROKEN_AFTER_S - 1)
        reports.append(takeover.standby._assignment.links.announce())
        return step(*arguments)

    monkeypatch.setattr(owner, slow_step, take_step_slowly)
    if slow_step == "restore_partition":  # The device has put only one partition far ahead.
        for reader in takeover.standby._bridge_log._partitions:
            takeover.standby._bridge_log._discard_state(reader)
    takeover.assign(1, ALL)
    takeover.harness.close()

    assert len(reports) >= 2
    assert not any(report.broken for report in reports)
