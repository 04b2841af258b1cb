"""Read a partition of a stopped log, and fill its damaged ranges with other batches.

Guarantees: intact batches keep their bytes and offsets. Each segment is replaced atomically, after its damaged bytes
have been set aside, so an interrupted repair can be repeated.

Limits: memory holds one segment and the replacements.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater_server.brokers.log_server.batch_records import build_batch, iter_values
from edgewater_server.brokers.log_server.batches import BatchHeader, parse_header
from edgewater_server.brokers.log_server.damage import IntactBatch, read_segment_file, split_segment
from edgewater_server.brokers.log_server.recovery import recover_partition
from edgewater_server.brokers.log_server.segment import LogSegment, list_damaged_offsets, parse_segment_name
from edgewater_server.stack_files.damage.set_aside import SetAsideFolder
from stream_jobs.kafka.client import LogRecord

_NO_END = 1 << 62


class StoppedPartition:
    """The partition in `directory`, whose first offset is `start`. The constructor verifies every batch."""

    def __init__(self, directory: Path, start: int) -> None:
        self.directory = directory
        self.start = start
        self._segments = recover_partition(directory, start).segments
        self._segments[-1].close()
        self.end = self._segments[-1].next_offset
        for segment in self._segments:
            segment.examine()
            segment.drop_index()

        self.damaged = list_damaged_offsets(self._segments, start)
        self._replacements: dict[int, bytes] = {}
        """The batches for the damaged ranges, by base offset."""

    def list_lost(self) -> list[range]:
        """Return the damaged offsets that have no replacement and are not deleted."""
        lost = []
        for offsets in self.damaged:
            expected = max(offsets.start, self.start)
            for header, _ in self._list_replacements(offsets):
                lost.append(range(expected, header.base_offset))
                expected = max(expected, header.next_offset)
            lost.append(range(expected, offsets.stop))
        return [offsets for offsets in lost if offsets]

    def iter_records(self) -> Iterator[LogRecord]:
        """Yield the intact and the replaced records."""
        for header, batch in self._iter_batches():
            for offset, value in iter_values(header, batch):
                if offset >= self.start:
                    yield LogRecord(offset, header.max_timestamp, None, value)

    def find_times_around(self, offsets: range) -> tuple[int | None, int | None]:
        """Return the timestamps of the batches before and after `offsets`, in ms, or None where there is no batch."""
        before_ms = None
        for header, _ in self._iter_batches():
            if header.base_offset >= offsets.stop:
                return before_ms, header.max_timestamp
            before_ms = header.max_timestamp
        return before_ms, None

    def replace_from_copy(self, copy: Path) -> bool:
        """Replace damaged batches with those in a backup's folder. Return False if that is of another history.

        A log that was restored has used some offsets a second time, so all batches that both have must be equal.
        """
        own_batches = self._iter_batches()
        own = next(own_batches, None)
        replacements = {}
        for header, batch in _iter_copied_batches(copy):
            while own is not None and own[0].next_offset <= header.base_offset:
                own = next(own_batches, None)
            if own is not None and own[0].base_offset < header.next_offset and own[0].crc != header.crc:
                if own[0].producer_id >= 0 or header.producer_id < 0:  # The batches of an earlier repair have none.
                    return False
            elif any(header.base_offset in offsets and header.next_offset <= offsets.stop for offsets in self.damaged):
                replacements[header.base_offset] = batch

        self._replacements |= replacements
        return True

    def replace_record(self, offset: int, value: bytes, time_ms: int) -> None:
        self._replacements[offset] = build_batch(range(offset, offset + 1), time_ms, value)

    def rewrite(self, aside: SetAsideFolder) -> None:
        """Write the damaged segments again. Offsets without a replacement get a batch without records."""
        for segment in self._segments:
            if not segment.damage:
                continue
            data = read_segment_file(segment.path)
            for damaged in segment.damage:
                aside.write(f"{self.directory.name}-{damaged.offsets.start}.damaged", data[damaged.start : damaged.end])

            segment.summary_path.unlink(missing_ok=True)
            with open_replacement(segment.path, Sync.FILE_AND_FOLDER, mode=0o640) as file:
                expected = segment.base_offset
                for header, batch in self._iter_segment(segment):
                    if header.base_offset > expected:
                        file.write(build_batch(range(expected, header.base_offset), header.max_timestamp, None))
                    file.write(batch)
                    expected = header.next_offset
                if expected < segment.next_offset:
                    file.write(build_batch(range(expected, segment.next_offset), segment.max_timestamp, None))

    def append(self, values: Sequence[bytes], time_ms: int) -> None:
        """Append and sync records. The partition must have been rewritten if it was damaged."""
        with self._segments[-1].path.open("ab") as file:
            for offset, value in enumerate(values, self.end):
                file.write(build_batch(range(offset, offset + 1), time_ms, value))
            file.flush()
            os.fsync(file.fileno())
        self.end += len(values)
        self._segments[-1].next_offset = self.end

    def _iter_batches(self) -> Iterator[tuple[BatchHeader, bytes]]:
        for segment in self._segments:
            yield from self._iter_segment(segment)

    def _iter_segment(self, segment: LogSegment) -> Iterator[tuple[BatchHeader, bytes]]:
        data = read_segment_file(segment.path)
        offsets = range(segment.base_offset, segment.next_offset)
        for part in split_segment(data, offsets, is_compacted=segment.generation > 0):
            if isinstance(part, IntactBatch):
                yield part.header, data[part.position : part.position + part.header.size]
            else:
                yield from self._list_replacements(part.offsets)

    def _list_replacements(self, offsets: range) -> list[tuple[BatchHeader, bytes]]:
        batches = [self._replacements[base] for base in sorted(self._replacements) if base in offsets]
        return [(parse_header(batch), batch) for batch in batches]


def _iter_copied_batches(folder: Path) -> Iterator[tuple[BatchHeader, bytes]]:
    """Yield the intact batches in a backup's copy of a partition, without changing it."""
    for path in sorted(folder.glob("*.log")):
        if (name := parse_segment_name(path.name)) is None:
            continue
        base_offset, generation = name
        data = read_segment_file(path)
        for part in split_segment(data, range(base_offset, _NO_END), is_compacted=generation > 0):
            if isinstance(part, IntactBatch):
                yield part.header, data[part.position : part.position + part.header.size]
