"""Run the real alarm service on a lake, with a manual clock and the real presence tracker in place of a stack."""

from collections import defaultdict
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.protocol.health_reports import make_report
from edgewater.protocol.names import get_gateway
from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.service import AlarmService
from edgewater_server.status.device_stats import read_presence_list
from edgewater_server.status.observation import StackObservation
from lake.commits import Commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS, READINGS_TEXT
from stream_jobs.presence.tracker import PresenceTracker
from tests.support.data.statuses import parse_statuses
from tests.support.fakes.ingest_status import build_ingest_status

START = datetime(2030, 1, 7, tzinfo=UTC)
MINUTE = 'silent = "1m"\nreading = "t"'
NOTHING = object()
"""The device sends, but not this reading."""


class Plant:
    """Agents that send the reading `t`, and one rule."""

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.lake = lake
        self.clock = ManualClock(int(START.timestamp()) * 1_000_000)
        self.status: dict[str, Any] = {}
        """Replaces keys of the stack's status."""
        self.is_worker_stopped = False
        self._folder = folder
        self._tracker = PresenceTracker(100)
        self._rows = defaultdict[str, list[dict[str, Any]]](list)
        self._seq = 0
        self.set_rule(MINUTE)

    def set_rule(self, rule: str, copies: int = 1) -> None:
        rules = [f'[[alarms]]\nname = "probe {number}"\n{rule}\nto = []\n' for number in range(copies)]
        (self._folder / "edgewater.toml").write_text("".join(rules))
        self.restart()

    def restart(self) -> None:
        """Start a new service. The previous one stores nothing more, as if it was killed."""
        file = self._folder / "edgewater.toml"
        self.service = AlarmService(file, self._folder, self.lake, clock=self.clock, read_status=self._read_status)

    def run(self, duration_s: int, values: Mapping[str, object], step_s: int = 20, **report: Any) -> set[str]:
        """Send `values` after each step, and return the subjects of the alarms that are open in the end."""
        subjects = set[str]()
        for _ in range(duration_s // step_s):
            self.clock.advance(step_s)
            for device, value in values.items():
                self.send(device, value, **report)
            subjects = self.evaluate()
        return subjects

    def evaluate(self) -> set[str]:
        """Let the worker write and the service make a pass. Return the subjects of the open alarms."""
        if not self.is_worker_stopped:
            self._write_rows()
        self.service.run_once()
        return {alarm.subject for alarm in self.service._tracker.open.values()}

    def send(self, device: str, value: object, function: str = "measure", **report: Any) -> None:
        time_us = self.clock.time_us()
        if function != "import":
            sender = get_gateway(device) or device
            counts = {"backlog_batches": 0, "backlog_bytes": 0, "rows_dropped": 0, "problem": ""}
            self._tracker.record_report(sender, time_us, make_report(time_us=time_us, **counts, **report))
            if sender != device:
                self._tracker.record_children(sender, time_us, {device: 1})
        if value is NOTHING:
            return

        self._seq += 1
        now = read_utc(self.clock)
        row = {"ts": now, "received_at": now, "device": device, "epoch": 1, "seq": self._seq, "function": function}
        if isinstance(value, dict):
            self._rows["vibration"].append(row | value)
        else:
            self._rows["readings_text" if isinstance(value, str) else "readings"].append(
                row | {"name": "t", "value": value}
            )

    def _write_rows(self) -> None:
        columns = [("rms", pa.float64()), ("rms__text", pa.string())]
        stream = pa.schema([*(field for field in READINGS if field.name not in ("name", "value")), *columns])
        schemas = {"readings": READINGS, "readings_text": READINGS_TEXT, "vibration": stream}
        if self._rows:
            self.lake.write({table: pa.Table.from_pylist(rows, schemas[table]) for table, rows in self._rows.items()})
        self._rows.clear()

    def register(self, **values_by_device: dict[str, str]) -> None:
        update_registry(self.lake, values_by_device, read_utc(self.clock))

    def list_alarms(self) -> list[dict[str, Any]]:
        snapshot = self.lake.snapshot()
        has_alarms = "edgewater_alarms" in snapshot.tables
        return snapshot.query("FROM edgewater_alarms ORDER BY alarm").dicts() if has_alarms else []

    def _read_status(self, _needs_devices: bool) -> Any:
        now_s = self.clock.time_us() / 1e6
        files = {"bridge-devices": {"at": now_s, **self._tracker.status_fields(self.clock.time_us())}}
        observation = StackObservation("data", now_s, parse_statuses(files), {"bridge-devices": True}, {}, {})
        return build_ingest_status(now_s, {}) | {"devices": read_presence_list(observation)} | self.status
