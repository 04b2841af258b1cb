"""Run shard moves step by step: a `BridgeHarness` with several partitions, a simplified worker and an in-memory lake.

The worker uses the product's code for restoring a partition, waiting at IN markers and deduplicating, but it decodes no
columns. For seeded faults, see tests/simulation/flow.
"""

from edgewater.protocol.sharding import shard_of
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Kind
from stream_jobs.kafka.client import record_crc32
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.positions.resume_position import (
    AssignedPartition,
    fetch_partition_info,
    restore_assigned_partition,
)
from stream_jobs.worker.positions.shard_handover import HandoverTracker
from stream_jobs.worker.rows.decoding import DeduplicationResult, deduplicate
from tests.support.fakes.bridge_harness import BridgeHarness, ViolationError
from tests.support.fakes.fake_log import FakeLogClient
from tests.support.fakes.worker_fakes import Link, MemoryLake

PARTITIONS = 3
_JOB = "readings"


class ShardMoveHarness(BridgeHarness):
    """A `BridgeHarness` with one worker that consumes all partitions."""

    table_poll_interval_s = 0.1

    def __init__(self, seed: int, *, bridges: int, devices: int) -> None:
        super().__init__(seed, bridges=bridges, devices=devices, partitions=PARTITIONS)
        self.written: list[tuple[str, int, int, Kind]] = []
        """(device, epoch, seq, kind) of each batch in the lake, in commit order."""
        self.log_may_be_rewound = False
        """Set this if the log loses records that the worker has consumed. Otherwise that is a violation."""
        self._lake = MemoryLake()
        self._client = FakeLogClient(self.log)
        self._assigned: dict[int, AssignedPartition] = {}
        self._handovers = HandoverTracker(lambda number: self._lake.read_position(_JOB, number), lambda: self._client)

    def run_worker(self) -> None:
        """Restore the worker's partitions from the lake, as after a restart, and consume all available records."""
        self._restore_partitions()
        while self._write_micro_batch():
            pass

    def _restore_partitions(self) -> None:
        self._handovers.clear_cache()
        table = self.log.tables()[0].partitions
        for number in range(PARTITIONS):
            position = self._lake.read_position(_JOB, number)
            info = fetch_partition_info(self._client, number, position)
            self._assigned[number], problem = restore_assigned_partition(
                number, position, info, table, lambda: list(self._lake.list_positions().values())
            )
            if problem and not self.log_may_be_rewound:
                raise ViolationError(f"partition {number}: {problem}")

    def _write_micro_batch(self) -> bool:
        """Commit a few records of each partition. Return False if none were ready."""
        records = {}
        for number, partition in self._assigned.items():
            end = partition.offset + self.random.randrange(1, 12)
            fetched = self._client.read(LOG_BATCHES, number, partition.offset, end)
            records[number] = [ConsumedRecord(number, r.offset, r.append_time_ms, r.value) for r in fetched]
        ready, _ = self._handovers.split(self._assigned, records)
        if not ready:
            return False
        links = []
        for number, consumed in ready.items():
            partition = self._assigned[number]
            result = DeduplicationResult()
            deduplicate(partition.dedup, consumed, result)
            partition.last_crc = record_crc32(consumed[-1].append_time_ms, consumed[-1].value)
            self.written += [
                (batch.header.device, batch.header.epoch, seq, batch.header.kind)
                for batch in result.accepted
                for seq in range(batch.verdict.seq_first, batch.verdict.seq_last + 1)
            ]
            links.append(
                Link(
                    job=_JOB,
                    partition=number,
                    origin_transaction=partition.transaction,
                    offset=partition.offset,
                    topic_id=partition.topic_id,
                    last_record_crc=partition.last_crc,
                    state=partition.dedup.to_bytes(),
                )
            )
        transaction = self._lake.commit(self._lake.prepare({}, links))
        for number in ready:
            self._assigned[number].transaction = transaction
        return True

    def settle(self, rounds: int = 600) -> None:
        """Run until every batch is in the lake and every shard is in the partition that the last table names."""
        self._restore_partitions()
        super().settle(rounds)

    def _run_round(self) -> None:
        super()._run_round()
        while self._write_micro_batch():
            pass

    def _is_drained(self) -> bool:
        table = self.log.tables()[-1].partitions
        shards = {shard_of(device.name) for device in self.devices}
        moved = all(self.log.deduplicate(table[shard]).owns_shard(shard) for shard in shards)
        consumed = all(part.offset == self._client.end(LOG_BATCHES, number) for number, part in self._assigned.items())
        return super()._is_drained() and moved and consumed

    def check_end(self) -> None:
        """Verify that every accepted batch is in the lake exactly once, in order per device."""
        super().check_end()
        for device in self.devices:
            written = [(seq, kind) for name, _, seq, kind in self.written if name == device.name]
            if written != [(seq, Kind.BATCH) for seq in range(1, device.accepted + 1)]:
                raise ViolationError(f"{device.name} accepted {device.accepted} batches, but the lake has {written}")
