"""Give a stateless step that was added or restored the records that its job has already consumed.

`jobs/step_coverage.py` says which those are. They are read from the log a part at a time, between the job's
micro-batches, and deduplicated from the state that the job had at the start of the gap.

Guarantees: a change of the coverage is committed together with the job's position, and with the results of its part.
So each record is processed exactly once, and whatever fences the job also fences its catching up.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from edgewater.limits import MIB
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.status.notices import Notice
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.step_coverage import (
    COVERAGE,
    Coverage,
    Gap,
    LogPoint,
    Omission,
    Output,
    apply_edit,
    decode_coverage,
    merge_omissions,
)
from stream_jobs.kafka.client import record_crc32
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, estimate_memory_bytes
from stream_jobs.worker.rows.micro_batch_size import MicroBatchSize

from .lake_view import LakeView
from .position_updates import build_position_updates
from .resume_position import (
    AssignedPartition,
    LogView,
    choose_resume_offset,
    fetch_partition_info,
    read_bridge_checkpoint,
    restore_assigned_partition,
)

PART_BYTES_MAX = 8 * MIB
NOTICE_US = 24 * 3600 * 1_000_000
"""How long the status shows rows that a step has missed. `jobs list` keeps showing them."""


@dataclass(frozen=True, slots=True)
class GapPart:
    """The next records of a gap. `job` has only the steps that lack them, and `dedup` is the state before them."""

    number: int
    gap: Gap
    job: Job
    size: MicroBatchSize
    dedup: PartitionDedup
    records: list[ConsumedRecord]
    omissions: list[Omission]


class StepCatchUp:
    """The coverage of a worker's partitions. Other threads may use only `is_pending` and `list_notices()`."""

    def __init__(
        self, job: Job, lake: LakeView, link: Callable[..., Any], tables: Callable[[], Collection[str]], clock: Clock
    ) -> None:
        self._job = job
        self._lake = lake
        self._link = link
        self._tables = tables
        self._clock = clock
        self._position_name = job.name + COVERAGE
        self._outputs = frozenset(Output(step.name, step.stream, table) for step in job.steps for table in step.tables)

        self._coverages: dict[int, Coverage] = {}
        self._transactions: dict[int, int] = {}
        self._first_table: Sequence[int] = ()
        self._sizes: dict[frozenset[Output], MicroBatchSize] = {}

    # Edits

    def restore(self, log: LogView, partitions: Mapping[int, AssignedPartition], first_table: Sequence[int]) -> None:
        """Read the coverage of partitions that were just restored, and commit it if the job's steps have changed."""
        self._first_table = first_table
        coverages = {}
        changed = []
        edited = []
        for number, partition in partitions.items():
            position = self._lake.read_position(self._position_name, number)
            self._transactions[number] = position.transaction if position else 0
            stored = decode_coverage(position.state if position else b"")

            # Without a record, the job is new or from an earlier release, and all its steps are at its position.
            first = Coverage(self._outputs, backfilled=frozenset() if partition.transaction else self._outputs)
            coverages[number] = stored or first
            if coverages[number].outputs != self._outputs:
                coverages[number] = self._apply_edit(log, partition, coverages[number])
                edited.append(partition)
            if coverages[number] != stored:
                changed.append(number)

        if changed:
            # Repeating the job's position fences a process that still runs the previous steps.
            updates = build_position_updates(edited, self._job.name, self._link)
            updates += [self.build_update(number, coverages[number]) for number in changed]
            transaction = self._lake.commit(self._lake.prepare({}, updates))
            self._transactions |= dict.fromkeys(changed, transaction)
            for partition in edited:
                partition.transaction = transaction
        self._coverages = coverages

    def _apply_edit(self, log: LogView, partition: AssignedPartition, coverage: Coverage) -> Coverage:
        other_partitions = []
        other_jobs = []
        for name, number in self._lake.list_positions():
            if name == self._position_name:
                other_partitions += self._read_coverage(name, number)
            elif name.endswith(COVERAGE) and number == partition.number:
                other_jobs += self._read_coverage(name, number)

        now_us = self._clock.time_us()
        log_start, log_end = log.offsets(LOG_BATCHES, partition.number)
        next_records = [*log.read(LOG_BATCHES, partition.number, partition.offset, min(partition.offset + 1, log_end))]
        time_us = next_records[0].append_time_ms * 1000 if next_records else now_us
        point = LogPoint(partition.offset, partition.topic_id, partition.last_crc, time_us, partition.dedup.to_bytes())

        gaps = tuple(_drop_expired_state(gap, partition.topic_id, log_start) for gap in coverage.gaps)
        return apply_edit(
            replace(coverage, gaps=gaps),
            self._outputs,
            point,
            tables=self._tables(),
            other_partitions=other_partitions,
            other_jobs=other_jobs,
            now_us=now_us,
        )

    def _read_coverage(self, name: str, number: int) -> list[Coverage]:
        coverage = decode_coverage(self._lake.read_position(name, number).state)
        return [] if coverage is None else [coverage]

    # Catching up

    @property
    def is_pending(self) -> bool:
        """Whether a step has records to catch up on."""
        return any(coverage.pending_gaps for coverage in self._coverages.values())

    def read_part(self, log: LogView) -> GapPart:
        """Read the next records of the oldest pending gap, and find out which ones the log no longer has."""
        pending = [(number, gap) for number, coverage in self._coverages.items() for gap in coverage.pending_gaps]
        number, gap = min(pending, key=lambda entry: entry[1].start.time_us if entry[1].start else 0)
        assert gap.end is not None
        job = self._job.select_outputs({(output.step, output.table) for output in gap.outputs})
        size = self._sizes.setdefault(gap.outputs, MicroBatchSize(job))

        facts = fetch_partition_info(log, number, gap.start)
        read_checkpoint = partial(read_bridge_checkpoint, log, number)
        cursor, start_problem = restore_assigned_partition(
            number, gap.start, facts, self._first_table, later=read_checkpoint
        )
        # If the log has changed since, nothing shows where the records begin that the step has had.
        _, end_problem = choose_resume_offset(number, gap.end, fetch_partition_info(log, number, gap.end))
        records = [] if end_problem else _read_records(log, number, cursor.offset, gap.end.offset, size)

        omissions = []
        if gap.start is not None and (start_problem or end_problem or cursor.offset > gap.end.offset):
            start_us = gap.start.time_us
            resumed_us = records[0].append_time_ms * 1000 if records else 0
            end_us = resumed_us if resumed_us > start_us else gap.end.time_us
            omissions = [Omission(output, "lost", start_us, end_us, self._clock.time_us()) for output in gap.outputs]
        return GapPart(number, gap, job, size, cursor.dedup, records, omissions)

    def advance(self, part: GapPart) -> Coverage:
        """Return the partition's coverage after `part`, whose records have been applied to its `dedup`."""
        coverage = self._coverages[part.number]
        gaps = [gap for gap in coverage.gaps if gap is not part.gap]
        end = part.gap.end
        assert end is not None

        if part.records and part.dedup.next_offset < end.offset:
            last = part.records[-1]
            crc = record_crc32(last.append_time_ms, last.value)
            start = LogPoint(last.offset + 1, end.topic_id, crc, last.append_time_ms * 1000, part.dedup.to_bytes())
            gaps.append(replace(part.gap, start=start))
        return replace(coverage, gaps=tuple(gaps)).add_omissions(part.omissions)

    def build_update(self, number: int, coverage: Coverage) -> Any:
        needed_offsets = [gap.start.offset if gap.start else 0 for gap in coverage.pending_gaps]
        return self._link(
            job=self._position_name,
            partition=number,
            origin_transaction=self._transactions[number],
            offset=min(needed_offsets) + 1 if needed_offsets else 0,
            topic_id="",  # A position with a topic would count as a job.
            last_record_crc=None,
            state=msgspec.msgpack.encode(coverage),
        )

    def on_committed(self, number: int, coverage: Coverage, transaction: int) -> None:
        self._coverages[number] = coverage
        self._transactions[number] = transaction

    # Status

    def list_notices(self, job_name: str) -> list[Notice]:
        """Return the rows that steps have recently missed, and the steps that are catching up."""
        coverages = [*self._coverages.values()]
        omissions = merge_omissions(omission for coverage in coverages for omission in coverage.omissions)
        notices = []
        for omission in reversed(omissions):  # Readers show only the first notice about a table.
            if self._clock.time_us() < omission.found_us + NOTICE_US and omission.output.table in self._job.tables:
                text = omission.describe(job_name)
                notice = Notice(level="note", kind="missed rows", name=omission.output.table, text=text, job=job_name)
                if omission.cause == "lost":
                    notice["level"] = "alert"
                notices.append(notice)

        if gaps := [gap for coverage in coverages for gap in coverage.pending_gaps]:
            steps = ", ".join(sorted({output.step for gap in gaps for output in gap.outputs}))
            records = count_of(sum(map(_count_records, gaps)), "record")
            text = f"job {job_name} is catching up for {steps}, with at most {records} of the log to go"
            notices.append(
                Notice(level="note", kind="catching up", name=f"{job_name}: {steps}", text=text, job=job_name)
            )
        return notices


def _drop_expired_state(gap: Gap, topic_id: str, log_start: int) -> Gap:
    """Keep steps that were removed for good from taking space. After deleted records, the bridges have the state."""
    if gap.start is not None and gap.start.topic_id == topic_id and gap.start.offset < log_start:
        return replace(gap, start=replace(gap.start, state=b""))
    return gap


def _read_records(log: LogView, number: int, start: int, end: int, size: MicroBatchSize) -> list[ConsumedRecord]:
    admit = size.start_micro_batch()
    assert admit is not None, "only the built-in job has no limit"
    records = []
    total_bytes = 0
    for record in log.read(LOG_BATCHES, number, start, end):
        if total_bytes >= PART_BYTES_MAX or not admit(record.value):
            break
        records.append(ConsumedRecord(number, record.offset, record.append_time_ms, record.value))
        total_bytes += estimate_memory_bytes(record.value)
    return records


def _count_records(gap: Gap) -> int:
    assert gap.end is not None
    return max(0, gap.end.offset - (gap.start.offset if gap.start else 0))
