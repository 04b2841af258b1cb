"""A `CallQueue` with a real lake, whose clock, alarms and gateway a test controls."""

from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.calls.attempt import CallAttempt, CallResult, RunCheck, RunResult
from edgewater_server.alarms.calls.queue import CallQueue
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.tracking.table import CALLS
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.commits import Commits
from lake.tables.schema import READINGS

RULE = '[[alarms]]\nname = "hot"\nreading = "temperature"\nabove = 80\nto = "valve"\n'
VALVE = '[to.valve]\ncall = "valve"\nstart = { open = 0 }\nend = { open = 100 }\n'
SAFE = '[[calls]]\nfunction = "valve"\nsafe = true\n'
CLOSE, OPEN = '{"open": 0}', '{"open": 100}'
DONE = CallResult("done", "[]", 200)
OFFLINE = CallResult("refused", "boiler-1 did not respond", 503, is_temporary=True)
FORBIDDEN = CallResult("refused", "no rule lets @local call valve", 403)
UNKNOWN = CallResult("unknown", "no response", 504, is_temporary=True)
BROKEN = CallResult("failed", "OSError", 500, is_temporary=True)
INVALID = CallResult("failed", "no such position", 400)


class Plant:
    """Drives a `CallQueue` as the service does. Stored rows reach the lake only when the queue is to load them."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.folder, self.lake, self.clock = folder, lake, ManualClock()
        self.attempts: list[CallAttempt] = []
        self.checks: list[RunCheck] = []
        self.rows: dict[int, dict[str, Any]] = {}
        self._unwritten: list[pa.Table] = []
        self._alarms: list[AlarmRecord] = []
        self.configure(VALVE)
        self.restart()

    @property
    def now(self) -> datetime:
        return read_utc(self.clock)

    @property
    def sent(self) -> list[str]:
        return [attempt.arguments for attempt in self.attempts]

    @property
    def outcomes(self) -> list[str]:
        """The stored outcome of each call, with `?` while it is unfinished."""
        return [row["outcome"] + ("" if row["finished_at"] else "?") for _, row in sorted(self.rows.items())]

    @property
    def warnings(self) -> list[str]:
        return [notice["text"] for notice in self.queue.list_notices(self.rules)]

    def configure(self, text: str) -> None:
        (self.folder / "edgewater.toml").write_text(RULE + text)
        self.rules = AlarmConfig(self.folder / "edgewater.toml")

    def restart(self) -> None:
        self.queue = CallQueue(self.folder, self.clock, self._start, self.checks.append)
        self.reload()

    def reload(self) -> None:
        if self._unwritten:
            self.lake.write({CALLS: pa.concat_tables(self._unwritten)})
            self._unwritten = []
        self.queue.load(self.lake.snapshot(), self.rules, [item for item in self._alarms if not item.until], self.now)

    def _start(self, attempt: CallAttempt) -> None:
        assert [row["outcome"] for row in self.rows.values() if row["trace"] == attempt.trace] == ["unknown"]
        self.attempts.append(attempt)

    def store(self, *events: tuple[AlarmRecord, str, str]) -> None:
        self.clock.advance(0.001)
        self.queue.restarts.collect_checks()
        self.queue.update(self.rules, events, self.lake.snapshot(), self.now)
        self.save()

    def save(self) -> None:
        for rows in self.queue.take_changes(self.now).values():
            self._unwritten.append(rows)
            self.rows |= {row["call"]: row for row in rows.to_pylist()}

    def run(self, *events: tuple[AlarmRecord, str, str], after_s: float = 0) -> None:
        self.clock.advance(after_s)
        self.store(*events)
        self.queue.start_attempts()

    def build_alarm(self, device: str = "boiler-1", ago_s: float = 0, **fields: Any) -> AlarmRecord:
        usual: dict[str, Any] = {
            "rule": "hot",
            "kind": "limit",
            "severity": "warning",
            "site": "",
            "reading": "temperature",
        }
        usual |= {"text": "", "subject": "", "told": "valve", "since": self.now - timedelta(seconds=ago_s)}
        usual |= {"alarm": len(self._alarms) + 1, "condition_since": usual["since"]}
        self._alarms.append(AlarmRecord(device=device, **usual | fields))
        return self._alarms[-1]

    def start_alarm(self, device: str = "boiler-1", ago_s: float = 0, **fields: Any) -> AlarmRecord:
        alarm = self.build_alarm(device, ago_s, **fields)
        self.run((alarm, "raised", "too hot"))
        return alarm

    def end_alarm(self, alarm: AlarmRecord, ago_s: float = 0, event: str = "ended") -> None:
        alarm.until = self.now - timedelta(seconds=ago_s)
        self.run((alarm, event, "over"))

    def respond(self, result: CallResult) -> None:
        self.attempts[-1].finish(result)
        assert self.queue.has_finished_attempts()
        self.run()
        assert not self.queue.has_finished_attempts()

    def answer_next_check(self, run: str = "", error: str = "") -> None:
        self.run(after_s=10)
        assert self.checks[-1].result is None
        self.checks[-1].result = RunResult(run, error)
        self.run()

    def receive_reading(self, **fields: Any) -> None:
        row = {"ts": self.now, "received_at": self.now, "device": "boiler-1", "name": "temperature", "value": 95.0}
        self.lake.write({"readings": pa.Table.from_pylist([row | fields], READINGS)})
