"""Test what a worker reports when its log does not continue from the lake's positions."""

from collections.abc import Sequence
from contextlib import closing

import pytest

from edgewater.protocol import wire
from edgewater.protocol.sharding import shard_of
from edgewater.system.clock import ManualClock
from lake.devices.unknown_gaps import DRAINED, FOLLOWED_LOG
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.service_alerts import DataLoss
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.worker_fakes import (
    Link,
    MemoryLake,
    MemoryLog,
    epoch,
    expected_rows,
    readings_message,
    records_of,
)

DEVICES = [f"pump-{number}" for number in range(12)]


class Site:
    """A lake that has the batches 1 to 3 of every device."""

    def __init__(self) -> None:
        self.lake = MemoryLake()
        self.alerts: list[str] = []
        self.replace_log("first", 4)
        self.send([1, 2, 3])
        self.run_workers()

    def replace_log(self, topic_id: str, partitions: int) -> None:
        self.partitions = partitions
        self.log = MemoryLog(partitions)
        self.log.log.topic_id = topic_id

    def send(self, seqs: Sequence[int], *, deleted: int = 0, reason: wire.GapReason = wire.GapReason.LOST) -> None:
        """Append as a bridge does for devices that have deleted the batches up to `deleted`."""
        for device in DEVICES:
            partition = self.log.tables()[0].partitions[shard_of(device)]
            if deleted:
                gap = wire.encode_skip(device=device, epoch=epoch(), seq_first=1, seq_last=deleted, reason=reason)
                self.log.append(partition, gap)
            self.log.append(partition, *(readings_message(device, seq) for seq in seqs))

    def run_workers(self, *, writes: bool = True) -> None:
        for number in range(self.partitions):
            writer = LakeWriter(
                job=default_job,
                lake=self.lake,
                link=Link,
                open_log=lambda: self.log,
                clock=ManualClock(),
                alarm=self.alerts.append,
            )
            with closing(writer):
                partitions = writer.restore_partitions([number], lambda: False)
                offset = partitions[number].offset
                messages = [record.value for record in self.log.records(number) if record.offset >= offset]
                if writes and messages:
                    writer.write_micro_batch(partitions, {number: records_of(number, messages, offset)}, lambda: False)

    def list_gaps(self) -> list[tuple[object, ...]]:
        return [(row["reason"], row["device"], row["seq_first"], row["seq_last"]) for row in self.lake.rows("skipped")]


@pytest.mark.parametrize("partitions", [1, 4, 9])
def test_new_log_after_a_drain_reports_nothing_and_repeats_no_row(partitions: int) -> None:
    site = Site()
    name, slot = FOLLOWED_LOG
    drained = Link(
        job=name,
        partition=slot,
        origin_transaction=0,
        offset=0,
        topic_id="",
        last_record_crc=None,
        state=DRAINED.encode(),
    )
    site.lake.commit(({}, [drained]))

    site.replace_log("second", partitions)
    site.send([3, 4], deleted=2)
    site.run_workers()
    assert site.lake.identities() == expected_rows([(device, seq, 3) for device in DEVICES for seq in (1, 2, 3, 4)])
    assert site.list_gaps() == site.alerts == []

    site.replace_log("third", partitions)
    site.run_workers()
    assert site.list_gaps() == [("log_replaced", None, None, None)]


def test_new_log_gives_one_unknown_gap_and_lists_only_batches_that_the_lake_lacks() -> None:
    site = Site()
    site.replace_log("second", 1)
    site.send([6], deleted=5)
    site.run_workers(writes=False)
    site.run_workers()

    assert site.list_gaps() == [("log_replaced", None, None, None), *(("lost", device, 4, 5) for device in DEVICES)]
    replaced, lost = site.alerts
    assert {type(replaced), type(lost)} == {DataLoss}
    assert "their number cannot be known" in replaced
    assert lost.startswith("24 batches with an unknown number of rows recorded as lost (4 to 5 of device pump-0,")


@pytest.mark.parametrize("cause", ["log_rewound", "log_expired"])
def test_break_in_a_partition_is_recorded_once_across_restarts(cause: str) -> None:
    site = Site()
    site.send([4])
    if cause == "log_rewound":
        site.log.truncate(0, 1)
    else:
        site.log.delete_before(0, len(site.log.records(0)))

    site.run_workers(writes=False)
    assert [type(alert) for alert in site.alerts] == [DataLoss]
    site.run_workers()
    assert site.list_gaps() == [(cause, None, None, None)]


def test_batches_that_were_damaged_in_a_spool_are_a_loss() -> None:
    site = Site()
    site.send([5], deleted=4, reason=wire.GapReason.DAMAGED)
    site.run_workers()
    assert {alert.place for alert in site.alerts} == {"spool"}
