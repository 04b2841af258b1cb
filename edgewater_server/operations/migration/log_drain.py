"""Write the rest of a stack's embedded log to the lake. Only the log and the workers run, so no record is added.

Guarantees: the lake notes the log as drained only after every job has committed the end of every partition.

Limits: the drain fails if no worker advances for STALL_TIMEOUT_S.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import asdict
from pathlib import Path

from edgewater.errors import StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.status.jobs import WorkerStatus
from edgewater_server.stack.settings_check import check_bucket, check_external_log
from edgewater_server.stack.stack import START_TIMEOUT_S, Stack
from edgewater_server.stack.up_options import name_job_workers
from edgewater_server.stack_files.configuration import as_environment
from lake.commits import Commits, open_commits
from lake.devices.unknown_gaps import DRAINED, FOLLOWED_LOG
from lake.stores.object_store_url import is_url
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.kafka.client import LogClient
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.worker.positions.removed_steps import list_jobs_without_steps

STALL_TIMEOUT_S = 300.0
_POLL_INTERVAL_S = 0.2


class MovingStack(Stack):
    """A stack that runs on its old log and lake, although its settings already name their successors."""

    def check_targets(self) -> None:
        """Raise StopError if the new bucket or Kafka cannot be used."""
        if is_url(self.lake):
            check_bucket(self.lake)
        if self.configuration.external_log:
            check_external_log(self.configuration)

    def start_embedded_log(self) -> str:
        """Start the old log, and return its address. The port is new, so that no producer finds it."""
        return self._start_log(0)

    def start_draining_worker(self, name: str, file: Path | None, log_address: str, lake: str) -> None:
        """Start the worker of the job in `file`, or of the default job."""
        arguments = ["--name", name, "--bootstrap-servers", log_address, "--lake", lake, "--maintenance", "false"]
        if file is not None:
            arguments += ["--job", str(file), "--shared-engine", "true"]
        arguments += self.configuration.build_arguments("worker")

        without_login = as_environment("kafka_client", asdict(KafkaConnection()))
        self._start(name, "worker", "run", *arguments, environment=without_login, group="workers", first_tries=1)


def drain_log(stack: MovingStack, lake: str, job_files: tuple[Path, ...]) -> int:
    """Return the number of records that the slowest job still had to read. Raise StopError if one cannot finish."""
    address = stack.start_embedded_log()
    with closing(LogClient(address)) as log:
        topic_id = log.topic_id(LOG_BATCHES)
        ends = [log.end(LOG_BATCHES, number) for number in range(log.partition_count(LOG_BATCHES))]

    with open_commits(lake) as commits:
        lags = _read_lags(commits, topic_id, ends)
        if lags:
            workers = {"worker": None, **dict(zip(name_job_workers(job_files), job_files, strict=True))}
            for name, file in workers.items():
                stack.start_draining_worker(name, file, address, lake)
            _wait_for_workers(stack, list(workers), lags, ends)
        stack.supervisor.stop_all()

        if unfinished := _read_lags(commits, topic_id, ends):
            raise StopError(
                f"nothing was moved, because these jobs have not read the log to its end: {', '.join(unfinished)}; "
                "name their files as for `edgewater up`, or give them up with `edgewater jobs delete NAME`"
            )
        commits.write({}, [commits.snapshot().progress.update_state(*FOLLOWED_LOG, DRAINED.encode())])
    return max(lags.values(), default=0)


def _read_lags(commits: Commits, topic_id: str, ends: Sequence[int]) -> dict[str, int]:
    """Return the number of unread records for each job that has any."""
    commit_pending_rows(commits)
    commits.close()  # The workers need the lease.

    without_steps = list_jobs_without_steps(commits)
    offsets: dict[str, dict[int, int]] = {DEFAULT_JOB: {}}
    for (job, partition), position in sorted(commits.list_positions().items()):
        if position.topic_id == topic_id and job not in without_steps:
            offsets.setdefault(job, {})[partition] = position.offset
    return {job: lag for job in offsets if (lag := _count_unread(offsets[job], ends))}


def _count_unread(offsets: Mapping[int, int], ends: Sequence[int]) -> int:
    return sum(max(0, end - offsets.get(partition, 0)) for partition, end in enumerate(ends))


def _wait_for_workers(stack: MovingStack, names: Sequence[str], lags: Mapping[str, int], ends: Sequence[int]) -> None:
    for name in names:
        status = stack.supervisor.wait_ready(name, START_TIMEOUT_S)
        assert isinstance(status, WorkerStatus)
        if status.job in lags:
            _wait_for_worker(stack, name, lags[status.job], ends)


def _wait_for_worker(stack: MovingStack, name: str, lag: int, ends: Sequence[int]) -> None:
    advanced_at_s = time.monotonic()
    while lag:
        time.sleep(_POLL_INTERVAL_S)
        stack.supervisor.check()
        status = stack.supervisor.status(name, WorkerStatus) or WorkerStatus()
        offsets = {int(number): entry["offset"] or 0 for number, entry in status.partitions.items()}

        if (unread := _count_unread(offsets, ends)) < lag:
            lag = unread
            advanced_at_s = time.monotonic()
        elif time.monotonic() > advanced_at_s + STALL_TIMEOUT_S:
            raise StopError(
                f"nothing was moved, because {name} has not advanced for {STALL_TIMEOUT_S:g} s, at a lag of {lag:,}; "
                f"see {stack.supervisor.log_path(name)}, and run the command again"
            )
