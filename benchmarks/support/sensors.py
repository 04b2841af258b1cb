"""Generate the JSON of sensors, and the rows that a program must store for it.

Message n comes from device n % devices, and the messages of a device are one second apart.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa

from .simulated_devices import text
from .stored_rows import build_rows

START_S = 1_790_000_000


@dataclass(frozen=True, slots=True)
class Sensor:
    """A kind of sensor, and how each program is configured for it."""

    name: str
    topic: str
    """A topic filter, with + for the device."""
    time_key: str
    format_time: Callable[[int], int | str]
    fields: Mapping[str, Callable[[int], float | str]]
    """The function that gives each reading's value in message n. A name with a dot is in a nested object."""
    mapping_keys: str
    telegraf_time_format: str

    @property
    def mapping(self) -> str:
        """The table for edgewater.toml."""
        return f'[[mappings]]\nname = "{self.name}"\ntopic = "{self.topic}"\n{self.mapping_keys}\n'

    @property
    def text_fields(self) -> list[str]:
        return [name for name, value_of in self.fields.items() if isinstance(value_of(0), str)]

    def encode_messages(self, numbers: range, devices: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield each message's topic, as MQTT encodes it, and its payload."""
        for number in numbers:
            content: dict[str, Any] = {self.time_key: self.format_time(START_S + number // devices)}
            for name, value_of in self.fields.items():
                parent, _, key = name.rpartition(".")
                target = content.setdefault(parent, {}) if parent else content
                target[key] = value_of(number)

            topic = self.topic.replace("+", f"{self.name}-{number % devices}")
            yield text(topic), json.dumps(content, separators=(",", ":")).encode()

    def build_expected_rows(self, numbers: range, devices: int) -> pa.Table:
        """Return the rows of these messages."""
        device_names = pa.array([f"{self.name}-{number % devices}" for number in numbers])
        times_us = pa.array([(START_S + number // devices) * 1_000_000 for number in numbers])
        columns = {name: pa.array(map(value_of, numbers)) for name, value_of in self.fields.items()}
        return build_rows(device_names, times_us, columns)


def _cycle(*texts: str) -> Callable[[int], str]:
    return lambda number: texts[number % len(texts)]


def _format_iso_time(time_s: int) -> str:
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%dT%H:%M:%S")


_NUMBER = Sensor(
    name="number",
    topic="plant/+/state",
    time_key="at",
    format_time=lambda time_s: time_s * 1000,
    fields={"temperature": lambda n: n + 0.5},
    mapping_keys='device = "{1}"\ntime = "at"',
    telegraf_time_format="unix_ms",
)
_THERMOSTAT = Sensor(
    name="thermostat",
    topic="rooms/+/state",
    time_key="at",
    format_time=lambda time_s: time_s * 1000,
    fields={
        "battery": lambda n: n % 101,
        "humidity": lambda n: (3000 + n % 4001) / 100,
        "linkquality": lambda n: n % 251,
        "pressure": lambda n: (9800 + n % 499) / 10,
        "running_state": _cycle("idle", "heat", "cool"),
        "temperature": lambda n: (1500 + n % 1201) / 100,
        "preset": _cycle("manual", "schedule", "eco", "comfort", "boost", "away", "holiday"),
    },
    mapping_keys='device = "{1}"\ntime = "at"',
    telegraf_time_format="unix_ms",
)
_TASMOTA = Sensor(
    name="tasmota",
    topic="tele/+/SENSOR",
    time_key="Time",
    format_time=_format_iso_time,
    fields={
        "ENERGY.TotalStartTime": _cycle("2025-03-14T09:26:53", "2025-11-02T17:40:11", "2026-01-20T08:05:37"),
        "ENERGY.Total": lambda n: (100_000 + n) / 1000,
        "ENERGY.Yesterday": lambda n: n % 2999 / 1000,
        "ENERGY.Today": lambda n: n % 1999 / 1000,
        "ENERGY.Power": lambda n: n % 2003,
        "ENERGY.ApparentPower": lambda n: n % 2203,
        "ENERGY.ReactivePower": lambda n: n % 401,
        "ENERGY.Factor": lambda n: n % 101 / 100,
        "ENERGY.Voltage": lambda n: 220 + n % 19,
        "ENERGY.Current": lambda n: n % 9001 / 1000,
    },
    mapping_keys='preset = "tasmota"\ntimezone = "UTC"',
    telegraf_time_format="2006-01-02T15:04:05",
)
SENSORS = {sensor.name: sensor for sensor in (_NUMBER, _THERMOSTAT, _TASMOTA)}
