"""Publish each reading as a sensor in Home Assistant, using its MQTT discovery (`[home_assistant]`).

The sensors of a device are unavailable while it is silent, as `edgewater status` or a no-data alarm sees it. A device
that the bridges do not watch, such as one that was shut down, is silent _UNWATCHED_SILENCE after its last value.

Guarantees: only the latest values are published, as retained messages. Values that were superseded while the broker was
unavailable are skipped.

Limits: one message per reading every PUBLISH_INTERVAL_S.
"""

import hashlib
from collections.abc import Collection, Container, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config import HOME_ASSISTANT
from edgewater_server.alarms.definition.config_types import DeviceDetails
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from edgewater_server.alarms.evaluation.incremental_reader import IncrementalReader
from edgewater_server.alarms.receivers.notification import Notification
from edgewater_server.status.device_stats import PresenceList
from lake.devices.expectation import is_retired
from lake.devices.reading_settings import CounterRestarts, get_counter_restarts
from lake.devices.selector import Selector
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.future_rows import IS_AHEAD_SQL, SEEN_AT_SQL
from lake.tables.sql_quoting import quote_literal

PUBLISH_INTERVAL_S = 2.0
_LOOKBACK = timedelta(days=1)
_UNWATCHED_SILENCE = timedelta(minutes=10)
_LATEST_VALUE_COLUMNS = f"""r.device, r.name, r.epoch, {IS_AHEAD_SQL} AS is_ahead, max(r.seq) AS seq,
    arg_max({{'seen_us': epoch_us({SEEN_AT_SQL}), 'time_us': epoch_us(ts), 'received_us': epoch_us(received_at),
        'value': value}}, (epoch_us({SEEN_AT_SQL})::HUGEINT * {1 << 64}) + epoch_us(ts)) AS candidate,
    epoch(max(r.received_at)) AS received_s"""
_UNITS_BY_DEVICE_CLASS = {
    "apparent_power": "VA",
    "current": "A mA",
    "distance": "km m cm",
    "energy": "Wh kWh MWh",
    "frequency": "Hz kHz MHz GHz",
    "illuminance": "lx",
    "irradiance": "W/m²",
    "power": "W kW",
    "pressure": "Pa hPa kPa bar mbar psi",
    "reactive_power": "var",
    "signal_strength": "dBm",
    "sound_pressure": "dBA",
    "speed": "m/s km/h mph",
    "temperature": "°C °F",
    "voltage": "V mV",
    "volume_flow_rate": "m³/h L/min",
    "weight": "kg g",
}
"""Units as Home Assistant spells them. Those that fit several classes, such as %, ppm, K and m³, are left out."""
_DEVICE_CLASSES = {unit: name for name, units in _UNITS_BY_DEVICE_CLASS.items() for unit in units.split()}


class _Candidate(NamedTuple):
    """A row that may be the latest of its reading (see `lake.views.latest_view`). The times give its rank."""

    seen_us: int
    time_us: int
    received_us: int
    value: float


class HomeAssistantPublisher:
    """Publishes the readings of the selected devices, starting with values received in the last 24 hours.

    `excluded` are the devices whose readings have come from Home Assistant.
    """

    def __init__(
        self, selector: Selector, prefix: str, now: datetime, clock: Clock, excluded: Container[str] = ()
    ) -> None:
        self._excluded = excluded
        self._clock = clock
        self._selector = selector
        self._prefix = prefix
        self._rows = IncrementalReader("readings", {})
        self._start = now - _LOOKBACK
        self._candidates: dict[tuple[str, bool], _Candidate] = {}
        """By topic, and by whether the row is ahead."""
        self._received_s: dict[str, float] = {}
        self._availability: dict[str, str] = {}
        self._sensors: dict[str, tuple[str, str]] = {}
        """The device and the reading of each topic."""
        self._is_announcement_due = False
        self._due_s = 0.0

    def announce_again(self) -> None:
        """Make the next update repeat all sensors, because the broker may have lost its retained messages."""
        self._is_announcement_due = True

    def enqueue_updates(
        self,
        snapshot: InternalSnapshot,
        device_details: DeviceDetails,
        messages: NotificationOutbox,
        now: datetime,
        *,
        presence: PresenceList,
        silent_devices: Collection[str],
    ) -> None:
        """Queue the new values and changes of availability, unless earlier ones are still waiting to be delivered.

        `silent_devices` are those with an open no-data alarm.
        """
        (destination,) = messages.book.list_current(HOME_ASSISTANT)
        if messages.waiting[destination] or self._clock.monotonic_s() < self._due_s:
            return
        self._due_s = self._clock.monotonic_s() + PUBLISH_INTERVAL_S

        updates: dict[str, Any] = {}
        if self._is_announcement_due:
            self._is_announcement_due = False
            self._availability.clear()
            updates.update(self._list_known_sensors(device_details))

        updates.update(self._list_values(snapshot, device_details))
        if self._rows.forget_sessions(snapshot, now - _LOOKBACK):
            self._start = now - _LOOKBACK
        updates.update(self._list_availability(presence, silent_devices, device_details, now))
        for topic, document in updates.items():
            messages.add(Notification(topic, destination, now, {}, document, lambda *_: None, topic))

    def _list_known_sensors(self, device_details: DeviceDetails) -> Iterator[tuple[str, Any]]:
        """Yield the topic and payload of the configuration and the value of each sensor that has been published."""
        for topic, (device, reading) in self._sensors.items():
            yield f"{topic}/config", self._build_config(device, reading, device_details(device))
            if (latest := self._get_latest(topic)) is not None:
                yield f"{topic}/state", latest.value

    def _list_values(self, snapshot: InternalSnapshot, device_details: DeviceDetails) -> Iterator[tuple[str, Any]]:
        """Yield the topic and payload of each new value, preceded by the configuration if its sensor is new."""
        clauses = f"""AND r.received_at >= {quote_literal(self._start.isoformat())}::TIMESTAMPTZ AND isfinite(r.ts)
            AND isfinite(r.value) AND r.device IS NOT NULL GROUP BY ALL"""
        published: dict[str, _Candidate | None] = {}
        for batch in self._rows.select_new(snapshot, _LATEST_VALUE_COLUMNS, clauses):
            self._rows.mark_read(batch)
            for row in batch.to_pylist():
                device = row["device"]
                reading = row["name"]
                details = device_details(device)
                if not self._selector(device, details):
                    continue
                if device in self._excluded:
                    # It is reported as offline, so that sensors from an earlier run do not show frozen values.
                    self._received_s[device] = row["received_s"]
                    continue

                topic = self._get_topic(device, reading)
                latest = self._get_latest(topic)
                published.setdefault(topic, latest)
                if latest is None:
                    self._sensors[topic] = (device, reading)
                    yield f"{topic}/config", self._build_config(device, reading, details)

                candidate = _Candidate(**row["candidate"])
                if candidate >= self._candidates.get((topic, row["is_ahead"]), candidate):
                    self._candidates[topic, row["is_ahead"]] = candidate
                    self._received_s[device] = max(row["received_s"], self._received_s.get(device, 0.0))

        for topic, before in published.items():
            if (latest := self._get_latest(topic)) is not None and latest != before:
                yield f"{topic}/state", latest.value

    def _get_latest(self, topic: str) -> _Candidate | None:
        """Return the candidate that arrived later. In a tie, that is the one which is not ahead."""
        candidates = filter(None, (self._candidates.get((topic, is_ahead)) for is_ahead in (False, True)))
        return max(candidates, key=lambda candidate: candidate.received_us, default=None)

    def _list_availability(
        self, presence: PresenceList, silent_devices: Collection[str], device_details: DeviceDetails, now: datetime
    ) -> Iterator[tuple[str, str]]:
        """Yield the topic and payload for each device whose availability has changed."""
        oldest_s = (now - _UNWATCHED_SILENCE).timestamp()
        is_silent = {device: at_s < oldest_s for device, at_s in self._received_s.items()}
        for entry in presence["devices"]:
            # A silent device may have no recent values, but still have sensors from an earlier run.
            if entry["silent"] or (entry["device"] in is_silent and not entry["ended"]):
                is_silent[entry["device"]] = entry["silent"]

        for device, is_offline in (is_silent | dict.fromkeys(silent_devices, True)).items():
            details = device_details(device)
            state = "offline" if is_offline or is_retired(details) or device in self._excluded else "online"
            if self._availability.get(device) != state and self._selector.matches(device, details):
                self._availability[device] = state
                yield f"{self._get_topic(device)}/availability", state

    def _build_config(self, device: str, reading: str, details: Mapping[str, str]) -> dict[str, Any]:
        unit = details.get(f"{reading}.unit", "")
        device_class = _DEVICE_CLASSES.get(unit)
        config = {
            "name": reading,
            "unique_id": _make_id(device, reading),
            "state_topic": f"{self._get_topic(device, reading)}/state",
            "availability_topic": f"{self._get_topic(device)}/availability",
            "device": {"identifiers": [f"edgewater_{device}"], "name": details.get("name", device)},
            "unit_of_measurement": unit,
            "device_class": device_class,
            "state_class": _choose_state_class(device_class, get_counter_restarts(details, "", reading)),
            "origin": {"name": "Edgewater"},
        }
        return {key: value for key, value in config.items() if value}

    def _get_topic(self, *names: str) -> str:
        return f"{self._prefix}/sensor/{_make_id(*names)}"


def _choose_state_class(device_class: str | None, restarts: CounterRestarts | None) -> str:
    # After a stray zero, "total_increasing" counts the whole total again, while "total" adds up the differences.
    if restarts == CounterRestarts.NEVER:
        return "total"
    # Home Assistant accepts energy only as a total.
    if restarts == CounterRestarts.DAILY or device_class == "energy":
        return "total_increasing"
    return "measurement"


def _make_id(*names: str) -> str:
    """Return the id of a device or a reading. Home Assistant's ids may contain only letters, digits and underscores."""
    return f"edgewater_{hashlib.sha256(repr(names).encode()).hexdigest()[:16]}"
