"""The product's side of the model test: the real alarm service on a real lake, with a manual clock and no stack."""

import json
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow as pa

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, NotificationSender
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import close_alarm
from lake.commits import Commits, open_commits
from lake.devices.registry import update_registry
from lake.planner.name_resolution import prepare_query
from lake.query.engine import QueryLimits, Result, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import READINGS, READINGS_TEXT
from lake.tables.staging import PositionUpdate
from tests.support.fakes.ingest_status import build_ingest_status

from .network import Network
from .operations import LATEST_ABOVE, OWN_CLOCKS, PERIOD_S, RISE, START, WITNESS, Rule, Send

_MEMORY = Path("/dev/shm")  # noqa: S108 - for a folder with a name of its own
_HELD_ROWS_MAX = 8
_SETTINGS = f"""\
[alarm]
timezone = "UTC"
[mail]
server = "mail.example"
from = "edgewater@plant.example"
[to.{WITNESS}]
file = "{WITNESS}"
"""


class Killed(BaseException):
    """Ends the service at once, as `kill -9` does."""


class World:
    """The service, and what its stack does for it. Rows and registry changes are written just before a pass."""

    def __init__(self, folder: Path, lake: Commits, network: Network) -> None:
        self.lake = lake
        self.service: AlarmService | None = None
        self.send_intervals_s: dict[str, int] = {}
        self._folder = folder
        self._file = folder / "edgewater.toml"
        self._network = network
        self._clock = ManualClock(int(START.timestamp()) * 1_000_000)
        self._true_time = START
        self._rows: list[dict[str, Any]] = []
        self._held: list[dict[str, Any]] = []
        self._held_origin = 0
        self._seq = 0
        self._registry: dict[str, dict[str, str]] = {}
        self._seen_s: dict[str, float] = {}
        self._killed = ""
        self._evaluated_at = self.stored_at = START
        """The true times of the last pass, and of the last one whose state is in the lake."""

    def wait(self, seconds: int) -> None:
        self._clock.advance(seconds)
        self._true_time += timedelta(seconds=seconds)

    def step_clock(self, seconds: int) -> None:
        self._clock.jump(seconds)

    def send(self, reading: Send) -> None:
        now = read_utc(self._clock)
        ts = (self._true_time if reading.device in OWN_CLOCKS else now) - timedelta(seconds=reading.age_s)
        self._seq += 1
        self._rows.append(
            {"ts": ts, "name": "heat", "value": reading.value, "device": reading.device, "received_at": now}
            | {"epoch": 1, "seq": self._seq, "row": 0, "function": "import" if reading.is_imported else "measure"}
        )
        if not reading.is_imported:
            self._seen_s[reading.device] = self._seen_s[reading.device.partition("~")[0]] = now.timestamp()

    def register(self, device: str, key: str, value: str) -> None:
        self._registry.setdefault(device, {})[key] = value

    def close_alarm(self, number: int) -> None:
        close_alarm(self.lake, number, "anna", now=read_utc(self._clock))

    def write_settings(self, rules: Iterable[Rule], addresses: Mapping[str, tuple[str, ...]]) -> None:
        text = _SETTINGS + "".join(map(_format_rule, rules))
        for name, places in addresses.items():
            kind = "mail" if "@" in places[0] else "http"
            # `keep` is longer than a scenario, but shorter than some steps of the clock.
            text += f'[to.{name}]\n{kind} = {json.dumps(places)}\nper_hour = 0\nkeep = "2h"\n'
        if not self._file.exists() or self._file.read_text() != text:
            self._file.write_text(text)

    def run(self, killed: str) -> str:
        """Make one pass, and return where the service was killed. A pass that does not get there is not killed."""
        if self._rows:
            self._write_rows()
        if self._registry:
            update_registry(self.lake, self._registry, self._true_time)
        self._rows, self._registry = [], {}
        if self.service is None:
            self._reboot()
            sender = NotificationSender(self._clock, self._start_attempt)
            self.service = AlarmService(
                self._file, self._folder, self.lake, clock=self._clock, read_status=self._read_status, sender=sender
            )
        self._killed = killed
        try:
            with patch.object(self.lake, "commit", self._commit):
                self.service.run_once()
        except Killed:
            self.stop(is_killed=True)
            return killed
        return ""

    def _write_rows(self) -> None:
        """Leave most rows uncommitted for a while, as a worker with little traffic does."""
        origin = self.lake.read_position("readings", 0).transaction
        if origin != self._held_origin:
            self._held = []  # They have been committed.
        self._held_origin = origin
        self._held += self._rows
        appends = {}
        for table, schema, value_type in (("readings", READINGS, int), ("readings_text", READINGS_TEXT, str)):
            if rows := [row for row in self._held if isinstance(row["value"], value_type)]:
                appends[table] = pa.Table.from_pylist(rows, schema)
        link = PositionUpdate(
            job="readings", partition=0, origin_transaction=origin, offset=self._seq, topic_id="", last_record_crc=None,
            state=b"",
        )  # fmt: skip
        if len(self._held) > _HELD_ROWS_MAX or not self.lake.expose_uncommitted(appends, [link]):
            self.lake.write(appends, [link])

    def _reboot(self) -> None:
        """Give the monotonic clock a new origin, which a stored monotonic time would not survive."""
        self._clock = ManualClock(self._clock.time_us())

    def _commit(self, prepared: Any) -> int:
        if self._killed == "before its commit":
            raise Killed
        self.stored_at = self._evaluated_at
        return Commits.commit(self.lake, prepared)

    def _start_attempt(self, attempt: DeliveryAttempt) -> None:
        if self._killed == "before it sends":
            raise Killed
        self._network.start(attempt)

    def _read_status(self, _needs_devices: bool) -> Any:
        self._evaluated_at = self._true_time
        return build_ingest_status(self._clock.time_us() / 1e6, self._seen_s, send_intervals_s=self.send_intervals_s)

    def stop(self, *, is_killed: bool) -> None:
        if self.service is not None and not is_killed:
            self.service.close(0.0)
            self.stored_at = self._evaluated_at
        self.service = None
        self._network.disconnect()


@contextmanager
def open_lake() -> Iterator[tuple[Path, Commits]]:
    """Create a temporary folder with a lake."""
    with (
        tempfile.TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None) as folder,
        patch("lake.commits.NEAR", None),  # A thread would make the seed unrepeatable.
        patch.object(InternalSnapshot, "query", _query_without_new_instance),
        open_commits(Path(folder, "lake"), create=True) as lake,
    ):
        yield Path(folder), lake


def _query_without_new_instance(snapshot: InternalSnapshot, sql: str, parameters: Any = None, **limits: Any) -> Result:
    """Run a query as `Snapshot.query()` does, which spends most of a seed's time on starting DuckDB instances."""
    return run_query(*prepare_query(snapshot, sql, parameters, QueryLimits(**limits)), is_checked=True)


def to_seconds(at: datetime | str) -> int:
    """Return the seconds since START."""
    return round((datetime.fromisoformat(str(at)) - START).total_seconds())


def _format_rule(rule: Rule) -> str:
    keys = {
        "name": rule.name,
        "to": [WITNESS, *rule.to],
        "site": rule.site,
        "hours": rule.minutes and "00:{:02}-00:{:02}".format(*rule.minutes),
        "for": rule.for_s and f"{rule.for_s}s",
        "ends_after": rule.ends_after_s and f"{rule.ends_after_s}s",
        "above": rule.above,
        "ends_below": rule.ends_below,
        "not_equals" if rule.is_negated else "equals": rule.equals,
        "holds": rule.holds,
        "times": rule.times and "{} of {}".format(*rule.times),
    } | {
        "limit": {"reading": "heat"},
        "silence": {"silent": f"{rule.silent_s}s", "together": "none"},
        "query": {"sql": "SELECT device FROM devices WHERE label.due = 'yes'"},
        "rise": {"reading": "heat", "rises": RISE, "within": f"{PERIOD_S}s"},
        "latest": {"sql": f"SELECT device FROM latest WHERE value > {LATEST_ABOVE}"},
        "table": {"table": "readings", "ends_after": f"{PERIOD_S}s"},
    }[rule.kind]
    return "[[alarms]]\n" + "".join(
        f"{key} = {json.dumps(value)}\n" for key, value in keys.items() if value or value is False
    )
