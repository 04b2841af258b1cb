"""Find out what a run of the agent has left in its recent file, and bring that into the spool.

Guarantees: recovery can be interrupted and repeated, because the spool tells which records it has already.
"""

from __future__ import annotations

from dataclasses import dataclass

from edge_agent.clock.correction import correct_flagged_rows
from edge_agent.spool.recent_file import MARK_PREFIX, HeldBatch, LiveMessage, RecentFile
from edge_agent.spool.spool import Spool
from edgewater.errors import EdgewaterError
from edgewater.protocol import wire

from .batch_merging import merge_batches


@dataclass(frozen=True, slots=True)
class RecoveredBatches:
    """The held batches that the spool lacks, and the highest number that any held batch has had."""

    held: list[HeldBatch]
    last_number: int


def restore_recent_batches(spool: Spool, recent: RecentFile) -> RecoveredBatches:
    """Give `spool` the file's live messages as unsaved ones, and return the held batches that it lacks."""
    marks = {name: int(number) for name, number in spool.properties(MARK_PREFIX).items()}
    held = []
    for record in recent.read():
        if isinstance(record, LiveMessage):
            spool.unsaved.add(record)
        elif record.number > marks.get(record.mark_name, 0):
            held.append(record)
    return RecoveredBatches(held, max((0, *marks.values(), *(batch.number for batch in held))))


def store_recent_batches(spool: Spool, recent: RecentFile) -> None:
    """Commit all that the file has and `spool` lacks. Raise the spool's error if any of it is refused."""
    held = restore_recent_batches(spool, recent).held
    for result in spool.append([correct_flagged_rows(spool, merge_batches([batch])) for batch in held]):
        if isinstance(result, EdgewaterError):
            raise result


def count_recent_rows(recent: RecentFile) -> int:
    """Return the number of rows that may be nowhere else, for a file whose spool cannot be asked."""
    rows = 0
    acknowledged: dict[int, int] = {}
    for record in reversed(recent.read()):
        if isinstance(record, HeldBatch):
            rows += record.rows
            continue
        header = wire.parse_message_header(record.message)
        if header.seq_last > acknowledged.setdefault(header.epoch, record.acknowledged):
            rows += header.rows
    return rows
