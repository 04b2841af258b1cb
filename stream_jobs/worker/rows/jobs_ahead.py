"""Make dead letters of the batches that named jobs skipped before an upgrade (see `positions/upgrade_offsets.py`)."""

from collections.abc import Iterator, Mapping

from edgewater.protocol.child_batches import is_child_batch
from edgewater.protocol.columns import ARRAY_TYPECODES
from stream_jobs.jobs.arrow_columns import DecodedBatch

from .decoding import BatchGroup, RejectedRecord, reject_record

JobsAhead = Mapping[int, Mapping[str, int]]
"""For each partition, the upgrade offsets that the default job has not reached, by job."""
_NEW_TYPES = frozenset(("bytes", *ARRAY_TYPECODES))
_SKIPPED_REASON = "the job skipped this batch before the upgrade, when it could not read children, arrays or bytes"


def make_letters_for_jobs_ahead(group: BatchGroup, jobs_ahead: JobsAhead) -> Iterator[RejectedRecord]:
    """Yield a dead letter for each batch of `group` and each job that has skipped it."""
    for batch, record in zip(group.batches, group.records, strict=True):
        for job, offset in jobs_ahead.get(record.partition, {}).items():
            if record.offset < offset and _is_new(batch):
                yield reject_record(record, _SKIPPED_REASON, batch.header, job)


def _is_new(batch: DecodedBatch) -> bool:
    return is_child_batch(batch.header) or any(column.type in _NEW_TYPES for column in batch.columns)
