"""Repair the records of a stopped embedded log. Damaged batches come from a backup if it has them. Otherwise:

    edgewater.batches       gap records take the lost offsets (`gap_records.py`)
    edgewater.checkpoints   the offsets stay empty; if no usable checkpoint is left, the lake's state becomes one
    edgewater.tables        the first shard table is computed again; bridges rebuild later ones from the markers
    any other topic         the offsets stay empty, as after compaction

Guarantees: records that may hold rows are given up only after confirmation.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from edgewater.errors import StopError
from edgewater.limits import LOG_RECORD_BYTES_MAX
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, decode_valid_tables, encode_table, first_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_STATUS, LOG_TABLES
from edgewater.protocol.wire import Kind, parse_message_header
from edgewater_server.brokers.log_server.catalog import TopicRow
from edgewater_server.brokers.log_server.damage import describe_damage
from edgewater_server.stack_files.damage.set_aside import SetAsideFolder
from lake.commits import ConsumerPosition
from stream_jobs.checkpoints.parts import split_checkpoint
from stream_jobs.checkpoints.records import Checkpoint, encode_checkpoint
from stream_jobs.checkpoints.restore import read_checkpoints
from stream_jobs.kafka.client import LogRecord

from .gap_records import PADDING, plan_replacements
from .stopped_partition import StoppedPartition

LakePositions = Mapping[int, Sequence[ConsumerPosition]]
"""The positions of all jobs, by partition."""
_SavedState = Checkpoint | ConsumerPosition
_TOPICS_WITHOUT_ROWS = (LOG_CHECKPOINTS, LOG_TABLES, LOG_SHARDS, LOG_STATUS)


class LogRepair:
    """One repair of the locked log in `directory`. `positions` is None if the lake cannot be read."""

    def __init__(
        self,
        directory: Path,
        topics: Sequence[TopicRow],
        positions: LakePositions | None,
        aside: SetAsideFolder,
        report: Callable[[str], None],
    ) -> None:
        self._topics = {topic.name: topic for topic in topics}
        self._positions = positions
        self._aside = aside
        self._report = report
        self._now_ms = time.time_ns() // 1_000_000
        self._partitions: dict[tuple[str, int], StoppedPartition] = {}
        for topic in topics:
            for number in range(topic.partitions):
                folder = directory / f"{topic.name}-{number}"
                self._partitions[topic.name, number] = StoppedPartition(folder, topic.log_starts.get(number, 0))

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        """With `read()`, this is the interface through which `read_checkpoints()` reads a log."""
        stopped = self._partitions[topic, partition]
        return stopped.start, stopped.end

    def read(self, topic: str, partition: int, start: int, end: int) -> Iterator[LogRecord]:
        return (record for record in self._partitions[topic, partition].iter_records() if start <= record.offset < end)

    def use_backup(self, copy: Path, copied_topics: Mapping[str, TopicRow]) -> None:
        """Replace damaged batches with those in `copy`, the log of a backup."""
        for (topic, _), partition in self._partitions.items():
            if not partition.damaged or topic not in copied_topics:
                continue
            folder = copy / partition.directory.name
            if copied_topics[topic].id != self._topics[topic].id or not partition.replace_from_copy(folder):
                self._report(f"{folder} is not used, because it has other records than {partition.directory}")

    def run(self, *, is_confirmed: bool) -> bool:
        """Repair all partitions, and return True if damage remains because it was not confirmed."""
        for (topic, number), partition in self._partitions.items():
            if partition.damaged and topic in _TOPICS_WITHOUT_ROWS:
                self._repair_partition(topic, number, is_confirmed=True)

        has_damage = False
        for (topic, number), partition in self._partitions.items():
            if topic == LOG_BATCHES:
                self._ensure_checkpoint(number)
            if partition.damaged and topic not in _TOPICS_WITHOUT_ROWS:
                has_damage |= not self._repair_partition(topic, number, is_confirmed=is_confirmed)
        return has_damage

    def _repair_partition(self, topic: str, number: int, *, is_confirmed: bool) -> bool:
        partition = self._partitions[topic, number]
        for offsets in partition.damaged:
            self._report(describe_damage(partition.directory, offsets))

        lost = partition.list_lost()
        if not lost:
            lines = ["restored from the backup"]
        elif topic in _TOPICS_WITHOUT_ROWS:
            lines = ["repaired; this topic holds no rows"]
            if topic == LOG_TABLES and 0 in lost[0]:
                partition.replace_record(0, encode_table(self._infer_first_table()), self._now_ms)
        else:
            times = {offsets: partition.find_times_around(offsets) for offsets in lost}
            lines = [_describe_loss(offsets, *times[offsets]) for offsets in lost]
            if topic == LOG_BATCHES:
                lines += self._fill_gaps(number, times)
        for line in lines:
            self._report(f"  {line}")
        if lost and not is_confirmed:
            return False

        self._aside.write(f"{partition.directory.name}.txt", "".join(f"{line}\n" for line in lines).encode())
        partition.rewrite(self._aside)
        self._report(f"  the damaged bytes and this report are in {self._aside.path}")
        return True

    def _fill_gaps(self, number: int, lost: Mapping[range, tuple[int | None, int | None]]) -> list[str]:
        """Replace the lost records of a partition of the batches, and return a description of the consequences."""
        if self._positions is None:
            raise StopError("the log cannot be repaired without the lake; repair the lake, or name it with --lake")
        partition = self._partitions[LOG_BATCHES, number]
        usable = self._list_usable_states(number)
        states = [PartitionDedup.from_bytes(saved.state) for saved in usable]
        if not partition.start:
            states.insert(0, PartitionDedup(number, self._read_first_table().partitions))
        other_states = [state for state in self._list_newest_states() if state.partition != number]

        replacements = plan_replacements(list(lost), partition.iter_records, states, other_states)
        for offsets, (before_ms, after_ms) in lost.items():
            for offset in offsets:
                time_ms = before_ms or after_ms or self._now_ms
                partition.replace_record(offset, replacements.get(offset, PADDING), time_ms)

        written_offset = min((saved.offset for saved in usable if isinstance(saved, ConsumerPosition)), default=0)
        if all(offsets.stop <= written_offset for offsets in lost):
            return ["their rows are in the lake already, so no row is lost"]
        lines = []
        for offset, message in sorted(replacements.items()):
            gap = parse_message_header(message)
            if gap.kind is Kind.SKIP and offset >= written_offset:
                lines.append(f"device {gap.device} loses batches {gap.seq_first} to {gap.seq_last} (epoch {gap.epoch})")
        return [*lines, "the table `skipped` will list the lost batches, also those that only their devices know of"]

    def _ensure_checkpoint(self, number: int) -> None:
        """Write a checkpoint if a bridge could not restore the trimmed partition from any that it has."""
        partition = self._partitions[LOG_BATCHES, number]
        if not partition.start:
            return
        usable = self._list_usable_states(number)
        lost = partition.list_lost()
        for saved in usable:
            loses_last_record = saved.last_record_crc is not None and any(saved.offset - 1 in gap for gap in lost)
            if isinstance(saved, Checkpoint) and not loses_last_record:
                return

        # If the partition's whole folder was lost, all states lie beyond its end.
        candidates = usable or [saved for saved in self._list_states(number) if saved.offset > partition.end]
        if not candidates:
            raise StopError(
                f"neither a checkpoint nor the lake has the state of {partition.directory}; repair the lake, name it "
                "with --lake, or use `edgewater restore`"
            )
        state = PartitionDedup.from_bytes(candidates[0].state)
        state.next_offset = min(state.next_offset, partition.end)
        value = encode_checkpoint(self._topics[LOG_BATCHES].id.hex, state, None)
        self._partitions[LOG_CHECKPOINTS, number].append(split_checkpoint(value, LOG_RECORD_BYTES_MAX), self._now_ms)
        self._report(f"wrote a new checkpoint of {partition.directory}")

    def _list_states(self, number: int) -> list[_SavedState]:
        """Return the states that bridges and workers have saved for a partition of the batches, oldest first."""
        states: list[_SavedState] = list((self._positions or {}).get(number, ()))
        if (LOG_CHECKPOINTS, number) in self._partitions:
            checkpoints, _ = read_checkpoints(self, number)
            states += [stored.checkpoint for stored in checkpoints]
        topic_id = self._topics[LOG_BATCHES].id.hex
        return sorted((saved for saved in states if saved.topic_id == topic_id), key=lambda saved: saved.offset)

    def _list_usable_states(self, number: int) -> list[_SavedState]:
        """Return the states from which the partition continues, as far as its surviving records show."""
        partition = self._partitions[LOG_BATCHES, number]
        states = [saved for saved in self._list_states(number) if partition.start <= saved.offset <= partition.end]
        last_offsets = {saved.offset - 1 for saved in states}
        checksums = {
            record.offset: record.crc32 for record in partition.iter_records() if record.offset in last_offsets
        }

        usable = []
        for saved in states:
            checksum = checksums.get(saved.offset - 1)
            if checksum is None or saved.last_record_crc in (None, checksum):
                usable.append(saved)
        return usable

    def _list_newest_states(self) -> list[PartitionDedup]:
        by_partition = map(self._list_states, range(self._topics[LOG_BATCHES].partitions))
        return [PartitionDedup.from_bytes(states[-1].state) for states in by_partition if states]

    def _read_first_table(self) -> ShardTable:
        tables = decode_valid_tables(record.value for record in self._partitions[LOG_TABLES, 0].iter_records())
        return tables[0] if tables else self._infer_first_table()

    def _infer_first_table(self) -> ShardTable:
        """Return shard table 1, which follows from the number of partitions that the log had at first."""
        partition_count = self._topics[LOG_BATCHES].partitions
        states = self._list_newest_states()
        for count in range(1, partition_count):
            table = first_table(count)
            if states and all(_could_start_from(table, state) for state in states):
                return table
        return first_table(partition_count)


def _could_start_from(table: ShardTable, state: PartitionDedup) -> bool:
    """Return True if the shards that never moved in or out of the partition are where `table` puts them."""
    unmoved = [shard for shard in range(len(table.partitions)) if state.table_number(shard) <= 1]
    return all(state.owns_shard(shard) == (table.partitions[shard] == state.partition) for shard in unmoved)


def _describe_loss(offsets: range, before_ms: int | None, after_ms: int | None) -> str:
    bounds = []
    for word, time_ms in (("from", before_ms), ("until", after_ms)):
        if time_ms is not None:
            bounds.append(time.strftime(f"{word} %Y-%m-%d %H:%M:%S UTC", time.gmtime(time_ms // 1000)))
    period = " ".join(bounds) or "at an unknown time"
    return f"there is no copy of offsets {offsets.start} to {offsets[-1]}, which were received {period}"
