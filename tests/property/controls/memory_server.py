"""The real loop of controls, with its rule, its judging of requests and its rows, on a lake and a tracker in memory.

`_Service` follows the order of `AlarmService.run_once()`. `real_server` covers what the stand-ins replace.
"""

import copy
import functools
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pyarrow as pa

from edgewater.errors import RetryError
from edgewater.protocol.time_units import datetime_to_us
from edgewater_server.alarms.controls import demands, live_devices, loop, reports
from edgewater_server.alarms.controls.tables import CONTROL_REQUESTS, CONTROLS, ControlRequest, build_request_rows
from edgewater_server.alarms.controls.views import ControlView, list_controls
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.evaluation.occurrence import AlarmKey
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.thresholds.values import Arrival, ValueSource
from edgewater_server.status.observation import StackObservation
from stream_jobs.jobs.state_store import StateTakenError

from .plant import Reading, Transport
from .scenarios import Settings
from .server import HostClock, Service

_LATE = timedelta(minutes=1)
_NO_SERVICES = StackObservation("unused", 0.0, {}, {}, {}, {})
"""These devices announce no availability. Those of `outcomes` do."""


@dataclass
class _Lake:
    """It is its own snapshot."""

    rows: dict[str, dict[object, dict[str, Any]]] = field(default_factory=lambda: defaultdict(dict))
    versions: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    values: dict[str, float] = field(default_factory=dict)
    arrivals: dict[tuple[str, str], Arrival] = field(default_factory=dict)
    devices: set[str] = field(default_factory=set)
    reports: dict[tuple[tuple[str, str], bool], Any] = field(default_factory=dict)
    """The newest timely reading of each series, and the newest late one."""
    retired: frozenset[str] = frozenset()
    holding: frozenset[AlarmKey] = frozenset()
    state: dict[tuple[str, str], dict[str, bytes]] = field(default_factory=lambda: defaultdict(dict))
    transaction: int = 0
    restores: int = 0
    is_stopped: bool = True
    tables = ("readings", CONTROLS, CONTROL_REQUESTS)

    def copy(self) -> _Lake:
        lake = _Lake(**{name: copy.copy(value) for name, value in vars(self).items()})
        lake.rows.update({table: {**rows} for table, rows in self.rows.items()})
        lake.state.update({key: {**entries} for key, entries in self.state.items()})
        return lake

    def append(self, table: str, rows: pa.Table) -> None:
        self.versions[table] += 1
        for row in rows.to_pylist():
            self.rows[table][row.get("id") or (row["control"], row["device"])] = row

    def query(self, sql: str, _parameters: object = None) -> Any:
        if CONTROL_REQUESTS in sql:
            pending = [row for row in self.rows[CONTROL_REQUESTS].values() if row["verdict"] is None]
            return SimpleNamespace(dicts=lambda: sorted(pending, key=lambda row: (row["made_at"], row["id"])))
        return SimpleNamespace(dicts=lambda: [*self.rows[CONTROLS].values()])

    def list_uncommitted_files(self, *_tables: str) -> tuple[str, ...]:
        return ()


class _Service:
    """It is also the loop's lake, state store and tracker."""

    def __init__(self, server: MemoryServer, clock: HostClock, transport: Transport) -> None:
        self.lake = server.lake
        self.ended_by_edit: set[AlarmKey] = set()
        self.store = self
        self.follows_crash = False
        self._server = server
        self._timeline = Timeline(clock)
        stand_in: Any = self
        self._loop = loop.ControlLoop(Path("unused"), stand_in, stand_in, self._timeline, clock, lambda: transport)
        self._settings: Settings | None = None
        self._retired: frozenset[str] | None = None
        self._transaction = -1
        self._holding = self.lake.holding

    def run_once(self) -> None:
        snapshot: Any = self.lake
        is_first = self._settings is None
        if self._settings != self._server.settings:
            self._settings = self._server.settings
            self.follows_crash = is_first and not self.lake.is_stopped
            if is_first:
                self._transaction = self.lake.transaction
            self._timeline.load(self.lake.state, {})
            self._loop.load(self.lake.state, snapshot)
            self._retired = None
        if self._timeline.advance({}) or self._retired != self.lake.retired:
            self._retired = retired = self.lake.retired
            details = {device: {"expected": "retired"} for device in retired}
            self._loop.set_rules(_parse(self._settings), lambda device: details.get(device, {}), retired)

        self._track_alarms(self._settings)
        devices = [{"device": device, "seen_at": 1.0} for device in sorted(self.lake.devices)]
        document: Any = {"devices": {"devices": devices}, "partitions": {0: {"offset": 0, "end": 0}}}
        tracker: Any = self
        self._loop.update(snapshot, document, tracker)
        self._commit(everything=is_first)
        self.check_not_taken()
        self._loop.send_due()

    def close(self) -> None:
        self._loop.stop_sending()
        self._commit(everything=True)
        self.lake.is_stopped = True

    def _track_alarms(self, settings: Settings) -> None:
        watched = {
            AlarmKey(rule.name, rule.device, reading=rule.name)
            for rule in settings.rules
            if rule.device not in self.lake.retired
        }
        self.ended_by_edit = set(self._holding - watched)
        self._holding = frozenset(key for key in watched if self.lake.values.get(key.rule))

    def _commit(self, *, everything: bool) -> None:
        appends = self._loop.take_rows(self._timeline.now)
        is_changed = self._loop.is_changed or self._timeline.is_changed or self._holding != self.lake.holding
        if not (appends or everything or is_changed):
            return

        self._server.before_commit()
        self.lake = self._server.lake
        self.check_not_taken()
        for table, rows in appends.items():
            self.lake.append(table, rows)
        for step, entries in (self._loop.take_changes() | self._timeline.take_changes()).items():
            for name, value in entries.items():
                self.lake.state[step, name][name] = value
        self.lake.holding = self._holding
        self.lake.is_stopped = False
        self._transaction = self.lake.transaction = self._transaction + 1

    def list_holding_keys(self) -> frozenset[AlarmKey]:
        return self._holding

    def check_not_taken(self) -> None:
        if self.lake.transaction > self._transaction:
            raise StateTakenError("another service has committed")

    def catch_up(self) -> None:
        if self.lake is not self._server.lake and self._transaction % 2:
            raise RetryError("the lake is unavailable")  # Some stale owners have lost it, and the others only lag.
        self.lake = self._server.lake

    def list_positions(self) -> dict[tuple[str, int], Any]:
        return {("controls/restored", 0): SimpleNamespace(transaction=self.lake.restores)}

    def read_position(self, _job: str, _partition: int) -> Any:
        return SimpleNamespace(state=b"")


class MemoryServer:
    before_commit: Callable[[], None]
    settings: Settings

    def __init__(self) -> None:
        self.lake = self._backup = _Lake()
        self._pages: tuple[int | None, Mapping[str, ControlView]] = None, {}

    def start(self, clock: HostClock, transport: Transport) -> Service:
        return _Service(self, clock, transport)

    def cut_off(self, service: Service) -> None:
        assert isinstance(service, _Service)
        service.lake = self.lake.copy()

    def write_settings(self, settings: Settings) -> None:
        self.settings = settings

    def write_readings(self, readings: Sequence[Reading], now_s: float, now: datetime) -> None:
        lake = self.lake
        lake.versions["readings"] += 1
        for reading in readings:
            at = now - timedelta(seconds=now_s - reading.measured_s)
            if reading.is_imported:
                continue
            lake.values[reading.name] = reading.value
            lake.arrivals[reading.device, reading.name] = Arrival(at, now)
            lake.devices.add(reading.device)
            report = datetime_to_us(now), datetime_to_us(at), lake.versions["readings"], 0, reading.value
            lake.reports[(reading.device, reading.name), now - at > _LATE] = report

    def set_retired(self, device: str, _now: datetime, *, is_retired: bool) -> None:
        self.lake.retired = frozenset([device] if is_retired else [])

    def close_alarms(self, _now: datetime) -> None:
        """The loop asks only whether a condition holds, so closing is a matter of the real tracker."""

    def write_request(self, request: ControlRequest) -> None:
        self.lake.append(CONTROL_REQUESTS, build_request_rows([request]))

    def is_accepted(self, request: ControlRequest) -> bool | None:
        verdict = self.lake.rows[CONTROL_REQUESTS][request.id]["verdict"]
        return None if verdict is None else bool(verdict == "accepted")

    def read_pages(self) -> Mapping[str, ControlView]:
        snapshot: Any = self.lake
        if self._pages[0] != self.lake.versions[CONTROLS]:
            self._pages = self.lake.versions[CONTROLS], {view.control: view for view in list_controls(snapshot)}
        return self._pages[1]

    def back_up(self) -> None:
        self._backup = self.lake.copy()

    def restore(self) -> None:
        self.lake = self._backup.copy()
        self.lake.restores += 1
        self._pages = None, {}


@functools.cache
def _parse(settings: Settings) -> AlarmConfig:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "edgewater.toml")
        file.write_text(settings.format())
        return AlarmConfig(file)


def _read_reports(reader: reports.ReportReader, lake: _Lake, table: str, position: Any) -> None:
    if position.version != lake.versions[table]:
        position.version = lake.versions[table]
        for (series, _), report in sorted(lake.reports.items(), key=lambda item: item[1]):
            if report[0] <= reader._get_horizon_us():
                reader._note(series, reports._Reading(*report))


def _read_arrivals(lake: _Lake, source: ValueSource, devices: list[str], _since: datetime) -> dict[str, Arrival]:
    return {device: lake.arrivals[device, source.name] for device in devices}


@contextmanager
def open_memory_server() -> Iterator[MemoryServer]:
    """Replace the queries that the lake in memory cannot answer."""
    with (
        patch.object(reports.ReportReader, "_read_files", _read_reports),
        patch.object(live_devices, "observe_services", lambda _directory: _NO_SERVICES),
        patch.object(demands, "read_latest_arrivals", _read_arrivals),
        patch.object(demands, "list_tables", lambda *_: ["readings"]),
        patch.object(loop, "list_seen_devices", lambda lake: (lake.devices, None)),
        patch.object(loop, "list_foreign_tables", lambda _lake: []),
    ):
        yield MemoryServer()
