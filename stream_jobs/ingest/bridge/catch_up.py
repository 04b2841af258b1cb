"""Restore a bridge's partitions in slices, so that its loop keeps running however far the log is ahead of a checkpoint.

Guarantees: ordinary checkpoints save the progress, so a bridge that is killed resumes near where it was. A bridge has
no shards before it has caught up, so any bridge writes these checkpoints, but only while no other one is further.
"""

import logging
from collections.abc import Callable

from edgewater.protocol.shard_tables import ShardTable
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.checkpoints.restore import find_valid_checkpoint, read_checkpoints, restore_partition
from stream_jobs.kafka.client import Producer
from stream_jobs.kafka.log_clients import ServiceLogClient

from .checkpoint_schedule import CheckpointScheduler
from .partition_reader import PartitionReader

_log = logging.getLogger(__name__)

SLICE_RECORDS = 20_000
"""Each slice discards the records that the client has fetched ahead, so smaller ones cost much more."""


class CatchUpSlice:
    """The work of one tick, which reads at most SLICE_RECORDS records from all partitions together."""

    def __init__(
        self,
        client: ServiceLogClient,
        producer: Producer,
        first_table: ShardTable,
        clock: Clock,
        alert: Callable[[str], None],
    ) -> None:
        self._client = client
        self._producer = producer
        self._first_table = first_table
        self._clock = clock
        self._alert = alert
        self._budget = SLICE_RECORDS

    def advance(self, reader: PartitionReader, checkpoints: CheckpointScheduler, on_record: Callable[[], None]) -> bool:
        """Continue restoring a partition, and return True if the caller should now write its checkpoint."""
        if reader.state is None:
            self._load_checkpoint(reader, checkpoints)
            return False
        if not self._budget:
            return False

        count = min(self._budget, reader.records_to_restore)
        self._budget -= count
        reader.read_back(reader.state.dedup.next_offset + count, on_record)
        reader.state.progressed.clear()  # No device is waiting for these acknowledgements.
        if not checkpoints.is_due(self._clock.monotonic_s(), all_changed=False):
            return False

        # Lower checkpoints would displace those of a faster bridge, up to which the log may be trimmed.
        stored, _ = read_checkpoints(self._client, reader.number)
        highest, _ = find_valid_checkpoint(self._client, reader.number, stored, reader.topic_id)
        if highest is not None and highest.checkpoint.offset > reader.state.dedup.next_offset:
            self._load_checkpoint(reader, checkpoints)
            return False
        return True

    def _load_checkpoint(self, reader: PartitionReader, checkpoints: CheckpointScheduler) -> None:
        started_s = self._clock.monotonic_s()
        crash_point("bridge.take_up.before")
        restored = restore_partition(self._client, reader.number, self._first_table, self._budget)
        crash_point("bridge.take_up.after")
        self._budget -= restored.records_read

        for alert in restored.alarms:
            self._alert(alert)
        if restored.replace:
            checkpoints.replace_all(self._client, self._producer, restored)

        reader.resume_from(restored)
        now_s = self._clock.monotonic_s()
        checkpoints.on_restored(restored, now_s)

        _log.info(
            "partition %d restored at offset %d: %d records after the checkpoint, %.2f s; %d more to read",
            reader.number,
            restored.dedup.next_offset,
            restored.records_read,
            now_s - started_s,
            reader.records_to_restore,
        )
