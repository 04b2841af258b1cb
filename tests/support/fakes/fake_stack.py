"""A fake stack for console tests. It keeps rewriting the services' status files and serves a console on 127.0.0.1.

with FakeStack(tmp_path) as stack:
    stack.devices = [stack.device("cellar"), stack.device("attic", silent=True)]
    browser.open(stack.url, width=390, height=844)
"""

import socket
import threading
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import uvicorn

from edgewater.status.base import Status
from edgewater.status.ingest import DevicesStatus
from edgewater.status.kinds import get_service_kind
from edgewater.status.services import AlarmsStatus, UpStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller

WRITE_S = 1.0
_PARTS: dict[str, dict[str, Any]] = {
    "mqtt": {"host": "127.0.0.1", "port": 1883, "connections": 2, "alarms": []},
    "log": {"host": "127.0.0.1", "port": 9092, "topics": 4, "alarms": []},
    "bridge": {"state": "running", "ready": True, "mqtt": "connected", "log": "connected", "alarms": []},
    "worker": {"state": "running", "job": "readings", "failing": [], "alarms": [], "freshness": {"p50_s": 0.9}},
}

_COUNTS = {"bridge": "durable_rows", "worker": "rows_landed"}


class FakeStack:
    """A fake stack that starts with all services healthy and no devices."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.devices: list[dict[str, Any]] = []
        self.warnings: list[dict[str, str]] = []
        self.unread_topics: list[dict[str, str]] = []
        self.alarms: AlarmsStatus | None = None
        """The status of the alarms service, if the stack has one."""
        self.fields: dict[str, dict[str, Any]] = {}
        """Further fields of the status of `up` or of one of its services, by the service's name."""
        self.others: dict[str, Status] = {}
        """The statuses of further services, by their names."""
        self.writes = True
        """Set to False to stop the services from updating their status files."""
        self.hung: set[str] = set()
        """The services that no longer update their status files."""
        self.watch = StatusPoller(directory)
        self.console = ConsoleApp(self.watch)
        self._rows = 0
        self._ended = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        options: dict[str, Any] = {"lifespan": "off", "log_config": None, "ws": "none", "timeout_graceful_shutdown": 1}
        self._server = uvicorn.Server(uvicorn.Config(self.console.app, http="h11", **options))
        self._threads = [
            threading.Thread(target=self._play, daemon=True),
            threading.Thread(target=self._server.run, args=([self._listener],), daemon=True),
        ]

    @staticmethod
    def device(name: str, **more: Any) -> dict[str, Any]:
        """Return a bridge's status entry for a device that was seen just now, or with `silent` ten minutes ago."""
        seen_at = time.time() - (600 if more.get("silent") else 2)
        return {"device": name, "seen_at": seen_at, "rows": 500, "usual_s": 10.0, "problem": "", **more}

    def __enter__(self) -> Self:
        self.write()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.end()
        self._ended.set()
        self._threads[0].join()

    def end(self) -> None:
        """Stop the console, so that a browser sees a lost connection."""
        self.console.ending.set()
        self._server.should_exit = True
        self._threads[1].join()
        self._listener.close()

    def write(self) -> None:
        """Write the status files with the current state."""
        self._rows += 250
        if self.writes:
            run = self.directory / "run"
            counts = {"known": len(self.devices), "silent": sum(bool(device.get("silent")) for device in self.devices)}
            counts["with_problem"] = sum(bool(device["problem"]) for device in self.devices)
            services = [{"name": name, "pid": 0, "restarts": 0} for name in _PARTS]
            up = {"state": "running", "mqtt_url": "mqtt://127.0.0.1:1883", "services": services}
            up |= self.fields.get("up", {})
            StatusFile(run, "up").write(
                UpStatus(directory=str(self.directory), lake=str(self.directory / "lake"), **up)
            )
            for name, fields in _PARTS.items():
                if name in self.hung:
                    continue
                counted = {_COUNTS[name]: self._rows} if name in _COUNTS else {}
                topics = {"unread_topics": self.unread_topics} if name == "mqtt" else {}
                own = fields | self.fields.get(name, {})
                status_type = get_service_kind(name).status_type
                StatusFile(run, name).write(
                    status_type(**own, **counted, **topics, warnings=self.warnings if name == "worker" else [])
                )
            if self.alarms is not None:
                StatusFile(run, "alarms").write(self.alarms)
            for name, status in self.others.items():
                StatusFile(run, name).write(status)
            listed_devices = sorted(self.devices, key=lambda device: not device.get("silent"))[:500]
            StatusFile(run, "bridge-devices").write(DevicesStatus(**counts, devices=listed_devices))
        self.watch.poll()

    def _play(self) -> None:
        while not self._ended.wait(WRITE_S):
            self.write()
