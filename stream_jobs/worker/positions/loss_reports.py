"""Report what the lake lacks because of the message log. Only the default job does, since it writes `skipped`.

A bridge cannot do this: batches that its log lacks may have reached the lake through an earlier log.

Guarantees: a gap of unknown extent is committed before any later record is written, together with a position that
keeps restarts and other workers from recording it again.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of
from lake.devices.unknown_gaps import DRAINED, FOLLOWED_LOG, GapCause, build_unknown_gap, read_followed_log
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.service_alerts import DataLoss
from stream_jobs.worker.rows.decoding import SkippedRows

from .lake_view import LakeView
from .resume_position import CommittedPosition, PartitionLogInfo, choose_resume_offset

_LAST_BREAK = "skipped/last_break"
"""The position that has, for each partition, the identity of the last break that was recorded."""
_RANGES_SHOWN = 3


class LogBreak(NamedTuple):
    """A partition does not continue from the lake's position. `identity` is the same when that is found again."""

    cause: GapCause
    identity: bytes


def find_log_break(partition: int, head: CommittedPosition | None, facts: PartitionLogInfo) -> LogBreak | None:
    """Return the break in a partition of the current log, if any. A position in another log counts as none."""
    if head is not None and head.topic_id != facts.topic_id:
        head = None
    _, problem = choose_resume_offset(partition, head, facts)
    if not problem:
        return None
    if head is None or head.offset < facts.start:
        return LogBreak(GapCause.LOG_EXPIRED, f"{facts.topic_id} {facts.start}".encode())
    return LogBreak(GapCause.LOG_REWOUND, f"{facts.topic_id} {head.offset} {head.last_record_crc}".encode())


def describe_damaged_batches(gaps: Sequence[SkippedRows]) -> str:
    """Return one alert for the batches that devices could not read from their spools."""
    first, *others = sorted({gap.header.device for gap in gaps})
    devices = f"device {first} and {count_of(len(others), 'other')}" if others else f"device {first}"
    return f"rows of {devices} were damaged in the spool and are lost; check the disk, and see the table `skipped`"


def describe_lost_batches(gaps: Sequence[SkippedRows]) -> str:
    """Return one alert for the lost batches of a micro-batch, because a whole fleet may report them at once."""
    batches = sum(gap.seq_last - gap.seq_first + 1 for gap in gaps)
    ranges = [f"{gap.seq_first} to {gap.seq_last} of device {gap.header.device}" for gap in gaps[:_RANGES_SHOWN]]
    if len(gaps) > _RANGES_SHOWN:
        ranges.append("and others")
    return (
        f"{count_of(batches, 'batch', 'batches')} with an unknown number of rows recorded as lost "
        f"({', '.join(ranges)}); `edgewater lake status` lists the gaps"
    )


class UnknownGapRecorder:
    """Commits gaps of unknown extent. Its methods raise FencedError if another worker has just done so."""

    def __init__(self, lake: LakeView, link: Callable[..., Any], clock: Clock, alarm: Callable[[str], None]) -> None:
        self._lake = lake
        self._link = link
        self._clock = clock
        self._alarm = alarm

    def follow_log(self, topic_id: str) -> None:
        """Record a gap if the lake has followed another log so far, unless that log was drained."""
        previous, transaction = read_followed_log(self._lake, DEFAULT_JOB)
        if previous in ("", topic_id):
            return

        update = self._build_update(FOLLOWED_LOG, transaction, topic_id.encode())
        if previous == DRAINED:
            self._lake.commit(self._lake.prepare({}, [update]))
            return

        self._commit_gap(GapCause.LOG_REPLACED, [update])
        text = (
            f"the log was made anew (topic {topic_id}, the lake knows {previous}); if the old one had rows that the "
            "lake lacks, they are missing, and their number cannot be known; `edgewater lake status` lists the gaps"
        )
        self._alarm(DataLoss(text))

    def record_breaks(self, breaks: Mapping[int, LogBreak]) -> None:
        """Record one gap for each cause among the partitions' breaks that are not recorded yet."""
        updates: dict[GapCause, list[Any]] = {}
        for partition, (cause, identity) in breaks.items():
            last = self._lake.read_position(_LAST_BREAK, partition)
            if last is None or last.state != identity:
                update = self._build_update((_LAST_BREAK, partition), last.transaction if last else 0, identity)
                updates.setdefault(cause, []).append(update)

        for cause, updates_of_cause in updates.items():
            self._commit_gap(cause, updates_of_cause)

    def _build_update(self, position: tuple[str, int], transaction: int, state: bytes) -> Any:
        name, partition = position
        return self._link(
            job=name,
            partition=partition,
            origin_transaction=transaction,
            offset=0,
            topic_id="",
            last_record_crc=None,
            state=state,
        )

    def _commit_gap(self, cause: GapCause, updates: Sequence[Any]) -> None:
        self._lake.commit(self._lake.prepare(build_unknown_gap(cause, self._clock.time_us()), updates))
