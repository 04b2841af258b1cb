# /// script
# [tool.edgewater]
# config = { oven = 1 }
# ///
"""The functions that run on each oven's device. Its sensors and its fan are simulated.

Save a change while the demo runs, and all three agents reload this file.
"""

import math
import random
import time
from typing import Any

from edgewater import Message, config, every, on_topic

BATCH_S = 4 * 3600
FAULT_EVERY_S = 1800
FAULT_S = 600
FAULTY_OVEN = 3
STARTED_S = time.time()
METER_INSTALLED_S = 1_700_000_000

last_sent = {"mode": ""}


@every(1)
def oven() -> dict[str, Any]:
    """Return the readings. On a real device, this is where you ask the sensors."""
    now_s = time.time()
    values = simulate(config["oven"], now_s)
    if config["oven"] == FAULTY_OVEN:
        values["temperature"] = overheat(values["temperature"], now_s - STARTED_S)
    if values["temperature"] > 220:
        values["mode"] = "FAULT"

    # Like many machines, an oven reports its mode only when that changes.
    mode = values.pop("mode")
    if mode != last_sent["mode"]:
        values["mode"] = last_sent["mode"] = mode
    return values


@on_topic("fan/set")
def fan(message: Message) -> dict[str, Any]:
    """Switch the extractor fan, and report its state. On a real device, this is where you set a relay."""
    return {"fan": bool(message.json()["running"])}


def simulate(number: int, at_s: float) -> dict[str, Any]:
    """Return the readings of an oven that bakes for two and a half hours, and then cools down."""
    minutes = (at_s + number * BATCH_S / 3) % BATCH_S / 60
    setpoint = 160 + 15 * number
    if minutes < 150:
        temperature = setpoint - (setpoint - 60) * math.exp(-minutes / 12)
        power = 8 + number + 22 * math.exp(-minutes / 12)
        mode = "heating" if minutes < 35 else "baking"
    else:
        temperature = 55 + (setpoint - 55) * math.exp(-(minutes - 150) / 27)
        power = 0.6
        mode = "cooling"
    return {
        "temperature": round(temperature + random.gauss(0, 0.8), 1),
        "power": round(power * random.gauss(1, 0.03), 2),
        "meter": round(read_meter(number, at_s), 3),
        "mode": mode,
    }


def read_meter(number: int, at_s: float) -> float:
    """Return the kWh that an oven has used since its meter was installed."""

    def add_up_power(minutes: float) -> float:
        heated = min(minutes, 150)
        return ((8 + number) * heated + 22 * 12 * (1 - math.exp(-heated / 12)) + 0.6 * (minutes - heated)) / 60

    batches, into_batch_s = divmod(at_s + number * BATCH_S / 3, BATCH_S)
    finished = batches - METER_INSTALLED_S // BATCH_S
    return finished * add_up_power(BATCH_S / 60) + add_up_power(into_batch_s / 60)


def overheat(temperature: float, running_s: float) -> float:
    """Return the temperature with a thermostat that sticks right after the start, and then every half hour."""
    fault_s = running_s % FAULT_EVERY_S
    share = max(0.0, min(1.0, fault_s / 8, (FAULT_S - fault_s) / 60))
    return round(temperature + share * (random.gauss(238, 0.8) - temperature), 1)
