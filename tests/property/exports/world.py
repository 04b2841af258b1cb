"""A lake, its engines and its alarm service, which take turns on a manual clock."""

import json
import math
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, NotificationSender
from edgewater_server.alarms.receivers import deliver
from edgewater_server.alarms.receivers.notification import Notification, Outcome
from edgewater_server.alarms.service import AlarmService
from edgewater_server.status.problem_list import ProblemList
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.wait import DEADLINE_S

from .copies import Copies
from .tables import Definitions, Table, build_job

RETENTION_S = {"readings": 3 * 86_400}
_START = datetime(2026, 3, 10, 12, tzinfo=UTC)
_PASSES_MAX = 40


class World:
    """Exports each of `tables` to its own receiver. The owner must call `close()`.

    Attributes:
        is_reachable: Whether the receivers get any message.
        messages_max: If set, each attempt breaks off after so many messages, or after one chunk of a batch.
    """

    def __init__(self, folder: Path, tables: list[Table], copies: Copies) -> None:
        self._folder = folder
        self.tables = tables
        self.clock = ManualClock(int(_START.timestamp()) * 1_000_000)
        self.lake = open_commits(folder / "lake", create=True, clock=self.clock)
        self.definitions = Definitions()
        self.is_reachable = True
        self.messages_max: int | None = None
        self._attempts = 0
        self._receivers = {table.name: copies.add_receiver(table) for table in tables}
        self._sql = SqlEngine(self.lake, self.clock, lambda _: self.now, RETENTION_S, self_check=False)
        self._steps: StepEngine | None = None
        self._maintenance = Maintenance(self.lake, RETENTION_S)
        self._saves = 0
        self.save_settings()
        self._service = self._start_service()

    @property
    def now(self) -> datetime:
        return read_utc(self.clock)

    def read_cutoff(self) -> datetime:
        """Return the whole minute before which readings may have expired."""
        cutoff_us = self.lake.snapshot().progress.read_retention("readings").cutoff
        return datetime.fromtimestamp(max(0, math.ceil(cutoff_us / 60e6) * 60), UTC)

    def save_settings(self) -> None:
        self._saves += 1
        lines = ["#" * self._saves]  # The size shows the edit, however coarse the file system's clock is.
        for table in self.tables:
            lines += ["[[results]]", f'table = "{table.name}"', f'to = "{table.name}"']
            if table.keys:
                lines.append(f"key = {json.dumps(table.keys[self.definitions.key_edits % len(table.keys)])}")
        for name, settings in self._receivers.items():
            lines += [f"[to.{name}]", settings]
        (self._folder / "edgewater.toml").write_text("\n".join(lines))

    def register(self) -> None:
        """Start the job with the present definitions. Raise StopError if it is refused."""
        job = build_job(self.definitions, self.tables)
        register_job(self.lake, job, RETENTION_S, self.clock)
        self._job = job
        if job.stateful_steps:
            runner = LocalRunner(job)
            self._steps = StepEngine(
                self.lake, self.clock, runner, lambda _: self.now, RETENTION_S, commit_delay_max_s=0
            )

    def rerun(self) -> None:
        journal = self._folder / "rerun.notes"
        rerun = Rerun(self.lake, LocalRunner(self._job), "", journal, None, self.clock)
        rerun.compute()
        self.export()
        rerun.commit()
        journal.unlink()

    def refresh(self) -> None:
        """Bring the job's tables up to date."""
        for _ in range(2):  # An engine may first note a change, and wait for further ones.
            self.clock.advance(120)
            while self._sql.step() | (self._steps is not None and self._steps.step()):
                pass

    def maintain(self) -> None:
        for _ in range(2):  # Retention waits until the engines have frozen their results.
            while self._maintenance.step():
                pass
            self.refresh()

    def export(self, pause_s: float = 2.0) -> bool:
        """Run one pass of the alarm service, whose answers only the next one records. Return True if it has sent."""
        self.clock.advance(pause_s)
        attempts = self._attempts
        self._service.run_once()
        self._service._record_expiry.wait(DEADLINE_S)
        return self._attempts > attempts

    def export_all(self) -> str:
        """Run the alarm service until it has nothing to send, and return its problems."""
        idle_passes = 0
        for _ in range(_PASSES_MAX):
            has_sent = self.export(20)
            status = self._service.get_status_fields()
            idle_passes = 0 if has_sent or status["messages_waiting"] else idle_passes + 1
            if idle_passes == 2:
                return status["waiting_for"]
        raise AssertionError(f"the exports do not finish: {status['waiting_for']}")

    def restart(self, *, is_killed: bool) -> None:
        if is_killed:
            self._service.stop_threads()
        else:
            self._service.close()
        self._service = self._start_service()

    def close(self) -> None:
        self._service.stop_threads()
        self.lake.close()

    def _start_service(self) -> AlarmService:
        sender = NotificationSender(self.clock, self._run_attempt)
        file = self._folder / "edgewater.toml"
        return AlarmService(file, self._folder, self.lake, clock=self.clock, read_status=_read_status, sender=sender)

    def _run_attempt(self, attempt: DeliveryAttempt) -> None:
        self._attempts += 1
        if self.messages_max is not None:
            attempt.make_way()
        attempt.run(self._deliver)

    def _deliver(self, receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
        if not self.is_reachable:
            raise ConnectionRefusedError
        if self.messages_max is None:
            yield from deliver(receiver, messages)
        else:
            list(deliver(receiver, messages[: self.messages_max]))
            raise ConnectionResetError


def _read_status(_rules: object) -> dict[str, object]:
    """Return the status of a stack whose worker has stored all rows."""
    return {
        "at": 0.0,
        "processes": [{"name": "bridge", "kind": "bridge", "state": "running", "detail": ""}],
        "bridges": [],
        "devices": {"at": 0.0, "devices": [], "known": 0},
        "problems": ProblemList(),
        "partitions": {0: {"offset": 0, "end": 0}},
    }
