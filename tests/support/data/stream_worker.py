"""A job's writer on a real lake, fed with batches of any stream, as the worker process sets it up."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from edgewater.errors import FencedError
from edgewater.protocol import wire
from edgewater.protocol.columns import Column, build_column, timestamp_column
from edgewater.system.clock import Clock, ManualClock
from lake.commits import Commits
from lake.tables.staging import PositionUpdate
from lake.user_transactions.guard import AppendGuard
from stream_jobs.jobs import default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.fakes.worker_fakes import NOW_US, MemoryLog, epoch

_TYPES = {float: "float64", int: "int64", str: "string"}
_ATTEMPTS_MAX = 100


class StreamWorker:
    """Appends batches to a log, and writes them to the lake in `drain()`.

    The append times are those of `log_clock`. Without it, they are one second apart.
    """

    def __init__(
        self, lake: Commits, commit_delay_max_s: float = 0, job: Job = default_job.job, log_clock: Clock | None = None
    ) -> None:
        self.clock = ManualClock()
        self._lake = lake
        self._job = job
        self._commit_delay_max_s = commit_delay_max_s
        self._log = MemoryLog()
        self._log_clock = log_clock
        self._messages: list[bytes] = []
        self._seqs: Counter[str] = Counter()
        self._start()

    def _start(self) -> None:
        self.guard = AppendGuard(self._lake, self.clock)
        self.writer = LakeWriter(
            job=self._job,
            lake=self._lake,
            link=PositionUpdate,
            open_log=lambda: self._log,
            clock=self.clock,
            alarm=pytest.fail,
            check=self.guard.check_stream if self._job.is_default else self.guard.check,
            tables=lambda: self._lake.snapshot(held=False).tables,
            commit_delay_max_s=self._commit_delay_max_s,
        )
        self._partitions = self.writer.restore_partitions([0], lambda: False)

    def restart(self) -> None:
        """Forget the uncommitted rows, and continue from the lake's position."""
        self.writer.close()
        self._start()

    def close(self) -> None:
        self.writer.close()

    def send_columns(self, device: str, stream: str, columns: Sequence[Column]) -> int:
        """Append a batch to the log, and return its seq."""
        self._seqs[device] += 1
        seq = self._seqs[device]
        body = wire.encode_columns(columns)
        message = wire.encode_batch(body, device=device, epoch=epoch(), seq=seq, rows=columns[0].rows, stream=stream)
        self._log.append(0, message, clock=self._log_clock)
        self._messages.append(message)
        return seq

    def send(self, device: str, stream: str, row: Mapping[str, Any]) -> int:
        """Append a batch of one row with numbers and texts to the log, and return its seq."""
        columns = [build_column(name, _TYPES[type(value)], [value]) for name, value in row.items()]
        return self.send_columns(device, stream, [timestamp_column("ts", [NOW_US + len(self._messages)]), *columns])

    def drain(self, *, hold: bool = False) -> None:
        """Write the rest of the log. As in the service, a fenced micro-batch is read again."""
        for _ in range(_ATTEMPTS_MAX):
            offset = self._partitions[0].offset
            admit = self.writer.micro_batch_size.start_micro_batch()
            messages = [*filter(admit, self._messages[offset:])]
            records = {0: self._wrap(messages, offset)} if messages else {}
            try:
                if records or self.writer.has_uncommitted:
                    self.writer.write_micro_batch(self._partitions, records, lambda: False, hold=hold)
            except FencedError:
                self._partitions = self.writer.restore_partitions([0], lambda: False)
            if self._partitions[0].offset == len(self._messages):
                self._lake.publish()
                return
        pytest.fail("the worker makes no progress")

    def _wrap(self, messages: list[bytes], first_offset: int) -> list[ConsumedRecord]:
        stored = self._log.records(0)
        return [
            ConsumedRecord(0, offset, stored[offset].append_time_ms, message)
            for offset, message in enumerate(messages, first_offset)
        ]

    def list_reasons(self) -> list[str]:
        """Return the first line of each dead letter's reason, in the order of the log."""
        rows = self._lake.snapshot().query('SELECT reason FROM dead_letters ORDER BY "offset"').dicts()
        return [row["reason"].partition("\n")[0] for row in rows]
