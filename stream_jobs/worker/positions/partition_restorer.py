"""Restore a worker's partitions from the lake, and notice when the message log may have changed since then.

`resume_position.py` decides where a partition resumes. That decision holds only as long as the connection on which the
log was checked, because the log cannot be truncated without breaking its connections. The restorer therefore owns the
log client that the micro-batch thread uses.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import Any

from edgewater.errors import FencedError, RetryError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.jobs.job import Job

from .lake_view import LakeView
from .loss_reports import UnknownGapRecorder, find_log_break
from .removed_steps import has_steps
from .resume_position import (
    AssignedPartition,
    CommittedPosition,
    LogView,
    fetch_partition_info,
    read_bridge_checkpoint,
    rebuild_lost_state,
    restore_assigned_partition,
)
from .step_catch_up import StepCatchUp
from .upgrade_offsets import build_upgrade_updates, find_jobs_ahead, list_old_positions

_RESTORE_ATTEMPTS_MAX = 3


class PartitionRestorer:
    """Restores the partitions of one job. Not thread-safe."""

    def __init__(
        self,
        job: Job,
        lake: LakeView,
        link: Callable[..., Any],
        open_log: Callable[[], LogView],
        clock: Clock,
        alarm: Callable[[str], None],
        *,
        catch_up: StepCatchUp,
    ) -> None:
        self.jobs_ahead: dict[int, dict[str, int]] = {}
        """For the default job, the result of `find_jobs_ahead()` for each partition that has one."""
        self._job = job
        self._lake = lake
        self._link = link
        self._open_log = open_log
        self._alarm = alarm
        self._catch_up = catch_up
        self._gaps = UnknownGapRecorder(lake, link, clock, alarm)

        self._log_client: LogView | None = None
        self._client_generation = 0
        self._restored_connection = (0, 0)
        """The client generation and that client's connection count at the time the partitions were restored."""
        self._restore_problems: dict[int, str] = {}
        """The problem that was found when each partition was last restored."""
        self._first_table: Sequence[int] | None = None

    def restore(self, numbers: Sequence[int]) -> dict[int, AssignedPartition]:
        """Return the partitions as the lake has them, each at the offset to read from.

        Raise RetryError if the lake or the log is unavailable, or if the log changed in the meantime.
        """
        try:
            crash_point("worker.take_up.before")
            # Readers may have seen the previous owner's uncommitted rows, so commit those and continue after them.
            self._lake.flush_uncommitted([(self._job.name, number) for number in numbers])

            partitions = {}
            for number, (partition, problem) in self._read_on_one_connection(numbers).items():
                partitions[number] = partition
                # Every restore finds the same problem until the next commit, so alert only once.
                if problem and problem != self._restore_problems.get(number):
                    self._alarm(problem)
                self._restore_problems[number] = problem

            if self._job.is_default:
                self._find_jobs_ahead(partitions)
            else:
                self._store_upgrade_offsets(partitions)
                self._catch_up.restore(self.get_log_client(), partitions, self._first_table or ())
            crash_point("worker.take_up.after")
            return partitions
        except (RetryError, FencedError) as error:
            self.close_log_client()
            if isinstance(error, FencedError):
                raise RetryError(f"the log changed while the partitions were being restored: {error}") from None
            raise

    def _read_on_one_connection(self, numbers: Sequence[int]) -> dict[int, tuple[AssignedPartition, str]]:
        """Return each partition with its problem or "". Start again if the client reconnects in between."""
        log = self.get_log_client()
        for _ in range(_RESTORE_ATTEMPTS_MAX):
            connections = log.connections
            restored = self._read_partitions(log, numbers)
            if log.connections == connections:
                self._restored_connection = self._client_generation, connections
                return restored
        raise RetryError("the log restarted while the partitions were being restored")

    def _find_jobs_ahead(self, partitions: Mapping[int, AssignedPartition]) -> None:
        if old_positions := list_old_positions(self._lake.list_positions(), partitions):
            self._lake.flush_uncommitted(old_positions)
        positions = self._lake.list_positions()
        for number, partition in partitions.items():
            self.jobs_ahead.pop(number, None)
            if offsets := find_jobs_ahead(positions, partition):
                self.jobs_ahead[number] = offsets

    def _store_upgrade_offsets(self, partitions: Mapping[int, AssignedPartition]) -> None:
        updates = build_upgrade_updates(self._lake.list_positions(), self._job.name, partitions.values(), self._link)
        if updates:
            self._lake.commit(self._lake.prepare({}, updates))

    def _read_partitions(self, log: LogView, numbers: Sequence[int]) -> dict[int, tuple[AssignedPartition, str]]:
        first_table = self._first_table or self._load_first_shard_table(log)
        restored = {}
        breaks = {}
        topic_id = ""
        read_other = cache(partial(self._lake.read_position, self._job.name))
        for number in numbers:
            head = self._lake.read_position(self._job.name, number)
            if head is not None and head.offset and not head.state:
                # `lake repair` has given up the file of this deduplication state.
                self._store_rebuilt_state(log, number, head, first_table)
                head = self._lake.read_position(self._job.name, number)

            facts = fetch_partition_info(log, number, head)
            others = partial(self._get_other_positions, read_other, number)
            later = partial(read_bridge_checkpoint, log, number)
            partition, problem = restore_assigned_partition(number, head, facts, first_table, others, later)
            topic_id = facts.topic_id
            if log_break := find_log_break(number, head, facts):
                breaks[number] = log_break
            # A new log is reported once for the lake, and not for each job and partition.
            is_reported = log_break is not None and self._was_reading(number, head)
            restored[number] = partition, problem if is_reported else ""

        if self._job.is_default and restored:
            self._gaps.follow_log(topic_id)
            self._gaps.record_breaks(breaks)
        return restored

    def _was_reading(self, number: int, head: CommittedPosition | None) -> bool:
        """Return False for a job that is new or had no stateless step, because the log keeps no records for it."""
        if self._job.is_default:
            return True
        return head is not None and bool(head.topic_id) and has_steps(self._lake, self._job.name, number)

    def _store_rebuilt_state(
        self, log: LogView, number: int, head: CommittedPosition, first_table: Sequence[int]
    ) -> None:
        """Commit the state at once, because a shard that moves away from this partition waits for it."""
        link = self._link(
            job=self._job.name,
            partition=number,
            origin_transaction=head.transaction,
            offset=head.offset,
            topic_id=head.topic_id,
            last_record_crc=head.last_record_crc,
            state=rebuild_lost_state(log, number, head, first_table),
        )
        self._lake.commit(self._lake.prepare({}, [link]))
        self._lake.publish()

    def _get_other_positions(self, read: Callable[[int], Any], number: int) -> list[Any]:
        # The lake is asked for the partitions, because an earlier log may have had more than this one.
        keys = sorted(self._lake.list_positions())
        return [read(other) for job, other in keys if job == self._job.name and other != number]

    def _load_first_shard_table(self, log: LogView) -> Sequence[int]:
        tables = log.tables()
        if tables is None:
            raise RetryError("the log has no shard table yet; the first bridge writes it")
        self._first_table = tables[0].partitions
        return self._first_table

    # The connection to the log

    def check_log_not_restarted(self, number: int) -> None:
        """Raise FencedError if the client has reconnected since the partitions were restored.

        The log cannot be truncated without breaking its connections, and any request reveals a broken connection.
        """
        log = self.get_log_client()
        self.query_log(lambda: log.end(LOG_BATCHES, number))
        if (self._client_generation, log.connections) != self._restored_connection:
            raise FencedError("reconnected to the log, which may have been truncated meanwhile")

    def query_log[T](self, request: Callable[[], T]) -> T:
        """Call `request`. If it fails, close the log client so that the next call reconnects, and raise RetryError."""
        try:
            return request()
        except (RetryError, FencedError) as error:
            self.close_log_client()
            raise RetryError(str(error)) from None

    def get_log_client(self) -> LogView:
        if self._log_client is None:
            self._log_client = self._open_log()
            self._client_generation += 1
        return self._log_client

    def close_log_client(self) -> None:
        if self._log_client is not None:
            self._log_client.close()
            self._log_client = None
