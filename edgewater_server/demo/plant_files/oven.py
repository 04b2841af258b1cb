# /// script
# [tool.edgewater]
# config = { oven = 1 }
# ///
"""The function that runs on each oven's device. Its sensors are simulated.

Save a change while the demo runs, and all three agents reload this file.
"""

import math
import random
import time

from edgewater import config, every

BATCH_S = 4 * 3600
FAULT_EVERY_S = 1800
FAULT_S = 600
FAULTY_OVEN = 3
STARTED_S = time.time()


@every(1)
def oven() -> dict[str, float]:
    """Return the readings. On a real device, this is where you ask the sensors."""
    now_s = time.time()
    values = simulate(config["oven"], now_s)
    if config["oven"] == FAULTY_OVEN:
        values["temperature"] = overheat(values["temperature"], now_s - STARTED_S)
    return values


def simulate(number: int, at_s: float) -> dict[str, float]:
    """Return the readings of an oven that bakes for two and a half hours, and then cools down."""
    minutes = (at_s + number * BATCH_S / 3) % BATCH_S / 60
    setpoint = 160 + 15 * number
    if minutes < 150:
        temperature = setpoint - (setpoint - 60) * math.exp(-minutes / 12)
        power = 8 + number + 22 * math.exp(-minutes / 12)
    else:
        temperature = 55 + (setpoint - 55) * math.exp(-(minutes - 150) / 27)
        power = 0.6
    return {
        "temperature": round(temperature + random.gauss(0, 0.8), 1),
        "power": round(power * random.gauss(1, 0.03), 2),
    }


def overheat(temperature: float, running_s: float) -> float:
    """Return the temperature with a thermostat that sticks right after the start, and then every half hour."""
    fault_s = running_s % FAULT_EVERY_S
    share = max(0.0, min(1.0, fault_s / 8, (FAULT_S - fault_s) / 60))
    return round(temperature + share * (random.gauss(238, 0.8) - temperature), 1)
