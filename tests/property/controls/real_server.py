"""The whole alarm service on a real lake, without a stack."""

import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow as pa

from edgewater_server.alarms.controls import tables
from edgewater_server.alarms.controls.transport import ControlTransport
from edgewater_server.alarms.controls.views import ControlView, list_controls
from edgewater_server.alarms.saved_state import mark_restored
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import ALARMS, close_alarm
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate
from tests.property.alarms.world import open_lake
from tests.support.fakes.ingest_status import build_ingest_status

from .plant import Reading
from .scenarios import Settings
from .server import HostClock, Service

_HELD_ROWS_MAX = 60


class _Service:
    def __init__(self, server: RealServer, service: AlarmService) -> None:
        self._server = server
        self._service = service

    def run_once(self) -> None:
        with patch.object(self._server.lake, "commit", self._commit):
            self._service.run_once()

    def _commit(self, prepared: Any) -> int:
        self._server.before_commit()
        return Commits.commit(self._server.lake, prepared)

    def close(self) -> None:
        self._service.close(0.0)


class RealServer:
    before_commit: Callable[[], None]

    def __init__(self, folder: Path, lake: Commits) -> None:
        self.lake = lake
        self.folder = folder
        self._lake_folder = folder / "lake"
        self.file = folder / "edgewater.toml"
        self._seq = 0
        self._seen_s: dict[str, float] = {}
        self._held: list[dict[str, Any]] = []
        self._pages: tuple[int | None, Mapping[str, ControlView]] = None, {}

    def start(self, clock: HostClock, transport: ControlTransport, **seams: Any) -> Service:
        """`seams` are further arguments of the service."""

        def read_status(_needs_devices: bool) -> Any:
            return build_ingest_status(clock.time_us() / 1e6, self._seen_s)

        seams.setdefault("read_status", read_status)
        service = AlarmService(self.file, self.folder, self.lake, clock=clock, control_transport=transport, **seams)
        return _Service(self, service)

    def cut_off(self, _service: Service) -> None:
        """A stale owner shares the handle of the lake, so it sees at once that it is fenced."""

    def write_settings(self, settings: Settings) -> None:
        self.file.write_text(settings.format())

    def write_readings(self, readings: Sequence[Reading], now_s: float, now: datetime) -> None:
        for reading in readings:
            self._seq += 1
            self._held.append(
                {"ts": now - timedelta(seconds=now_s - reading.measured_s), "received_at": now}
                | {"device": reading.device, "name": reading.name, "value": reading.value}
                | {"epoch": 1, "seq": self._seq, "row": 0, "function": "import" if reading.is_imported else "measure"}
            )
            self._seen_s[reading.device] = now.timestamp()
        self._write_held(must_commit=len(self._held) > _HELD_ROWS_MAX)

    def _write_held(self, *, must_commit: bool) -> None:
        """Leave most rows uncommitted for a while, as a worker with little traffic does."""
        appends = {"readings": pa.Table.from_pylist(self._held, READINGS)}
        position = PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=self.lake.read_position("readings", 0).transaction,
            offset=self._seq,
            topic_id="",
            last_record_crc=None,
            state=b"",
        )
        if must_commit or not self.lake.expose_uncommitted(appends, [position]):
            self.lake.write(appends, [position])
            self._held = []

    def set_retired(self, device: str, now: datetime, *, is_retired: bool) -> None:
        update_registry(self.lake, {device: {"expected": "retired" if is_retired else ""}}, now)

    def close_alarms(self, now: datetime) -> None:
        snapshot = self.lake.snapshot()
        if ALARMS in snapshot.tables:
            for row in snapshot.query(f"FROM {ALARMS} WHERE state = 'raised' AND closed_by IS NULL").dicts():
                close_alarm(self.lake, row["alarm"], "anna", now=now)

    def write_request(self, request: tables.ControlRequest) -> None:
        self.lake.write({tables.CONTROL_REQUESTS: tables.build_request_rows([request])})

    def is_accepted(self, request: tables.ControlRequest) -> bool | None:
        stored = tables.load_request(self.lake.snapshot(), request.id)
        return None if stored is None or stored.verdict is None else stored.verdict == "accepted"

    def read_pages(self) -> Mapping[str, ControlView]:
        snapshot = self.lake.snapshot()
        if self._pages[0] != (version := snapshot.versions.get(tables.CONTROLS)):
            self._pages = version, {view.control: view for view in list_controls(snapshot)}
        return self._pages[1]

    def back_up(self) -> None:
        if self._held:
            self._write_held(must_commit=True)
        shutil.rmtree(self.folder / "backup", ignore_errors=True)
        shutil.copytree(self._lake_folder, self.folder / "backup")

    def restore(self) -> None:
        self.lake.close()
        self._lake_folder = self._lake_folder.with_name(self._lake_folder.name + "-restored")
        shutil.copytree(self.folder / "backup", self._lake_folder)
        self.lake = open_commits(self._lake_folder)
        mark_restored(self.lake)
        self._held = []
        self._pages = None, {}


@contextmanager
def open_real_server() -> Iterator[RealServer]:
    with open_lake() as (folder, lake):
        server = RealServer(folder, lake)
        try:
            yield server
        finally:
            server.lake.close()
