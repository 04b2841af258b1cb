"""Run the real alarm service against statuses that a test sets. Patch `observe_stack` with `ProblemStack.observe`."""

import json
import os
import time
from pathlib import Path
from typing import Any

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, NotificationSender
from edgewater_server.alarms.service import AlarmService
from edgewater_server.status.disk_space import DiskSpace
from edgewater_server.status.observation import StackObservation
from lake.commits import Commits
from tests.support.data.statuses import parse_statuses

RULE = '[[alarms]]\nname = "problems"\nproblems = true\nto = "admin"\n'


class ProblemStack:
    """An alarm service that reads the statuses which a test sets. Messages are delivered at once."""

    def __init__(self, folder: Path, lake: Commits, start_s: float | None = None) -> None:
        self.folder = folder
        self.lake = lake
        self.clock = ManualClock(round((start_s or time.time()) * 1e6))
        self.statuses: dict[str, dict[str, Any]] = {"bridge": {"ready": True}, "worker": {"job": "flow"}, "alarms": {}}
        self.devices: dict[str, dict[str, Any]] = {}
        self.dead: set[str] = set()
        self.free_bytes = 10**10
        self.configure(RULE)
        self.restart()

    @property
    def now_s(self) -> float:
        return self.clock.time_us() / 1e6

    def configure(self, rules: str, admin: str = "admin.jsonl") -> None:
        receivers = f'[to.admin]\nfile = "{self.folder / admin}"\n[to.shift]\nfile = "{self.folder}/shift.jsonl"\n'
        file = self.folder / "edgewater.toml"
        if not file.exists() or file.read_text() != rules + receivers:
            file.write_text(rules + receivers)

    def restart(self) -> None:
        """Replace the service without closing it, as after a kill or a takeover."""
        sender = NotificationSender(self.clock, DeliveryAttempt.run)
        file = self.folder / "edgewater.toml"
        self.service = AlarmService(file, self.folder, self.lake, clock=self.clock, sender=sender)

    def observe(self, _directory: Path) -> StackObservation:
        devices = [{"device": name, "seen_at": self.now_s, "usual_s": 10} | rest for name, rest in self.devices.items()]
        statuses = self.statuses | {"bridge-devices": {"known": len(devices), "devices": devices}}
        files = {name: {"at": self.now_s, "pid": os.getpid()} | status for name, status in statuses.items()}
        alive = {name: name not in self.dead for name in files}
        disk = DiskSpace(str(self.folder), self.free_bytes, used_bytes=10**10)
        return StackObservation(str(self.folder), self.now_s, parse_statuses(files), alive, {}, {}, (disk,))

    def run(self, *pauses_s: float, receiver: str = "admin") -> list[str]:
        """Make a pass now and after each pause, and return the receiver's new messages."""
        before = len(self.read_messages(receiver))
        for pause_s in (1, *pauses_s, 0):
            self.clock.advance(pause_s)
            self.service.run_once()
        return [f"{message['event']}: {message['text']}" for message in self.read_messages(receiver)[before:]]

    def read_messages(self, receiver: str = "admin") -> list[dict[str, str]]:
        file = self.folder / f"{receiver}.jsonl"
        return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []

    def silence(self, *names: str) -> None:
        self.devices |= {name: {"silent": True, "seen_at": self.now_s - 40} for name in names}
