"""A boiler: a timer function reads its sensors, and a second function writes alarms to a separate stream.

Run it:  edgewater agent run examples/boiler.py --device boiler-1 --mqtt mqtt://127.0.0.1:1883
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from typing import Any

from edgewater import every, on_stream

LIMIT_CELSIUS = 80.0


def sensor(seconds: float) -> float:
    """Simulate a thermometer that swings 10 degrees above and below 75 once a minute."""
    return 75 + 10 * math.sin(2 * math.pi * seconds / 60)


@every(1)
def boiler() -> dict[str, float]:
    """Return two readings every second. They are stamped with the time of the call."""
    temperature = sensor(time.time())
    return {"temperature": round(temperature, 2), "pressure": round(1 + temperature / 100, 3)}


@dataclass
class Alarm:
    """A row of the stream `alarms`. The fields define the names and types of its columns."""

    sensor: str
    value: float
    text: str


@on_stream("readings", stream="alarms")
def too_hot(rows: list[dict[str, Any]]) -> list[Alarm]:
    """Check the rows that `boiler` has written to `readings`. This is called once the agent has taken them."""
    return [
        Alarm("temperature", row["value"], f"above {LIMIT_CELSIUS:g} °C")
        for row in rows
        if row["name"] == "temperature" and row["value"] > LIMIT_CELSIUS
    ]
