"""Regenerate the console screenshot in README.md from a running stack with a day of boiler readings.

    python -m tools.console_screenshot docs/console.png

It takes about a minute and leaves only the image behind.
"""

from __future__ import annotations

import math
import random
import re
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.support.processes import edgewater
from tests.support.services.browser import Browser
from tests.support.services.running_stack import Running
from tests.support.wait import DEADLINE_S

DEVICE = "cellar"
STEP_S = 30
LONG_S = 86_400
WIDTH, HEIGHT = 1120, 642
FUNCTION = """\
import math, time
from edgewater import every

@every(5)
def boiler():
    return {"temperature": 71.5 + math.sin(time.time() / 60), "pressure": 1.8}
"""


def _day(until_s: float) -> str:
    """Return the readings of a boiler that has heated for four hours, and for six hours the night before."""
    chance = random.Random(7)
    temperature = 48.0
    lines = ["time,temperature,pressure"]
    for at_s in range(int(until_s) - LONG_S, int(until_s), STEP_S):
        at = datetime.fromtimestamp(at_s, UTC)
        hours = (until_s - at_s) / 3600
        wanted = 72.0 if hours < 4 or 12 <= hours < 18 else 50.0
        temperature += (wanted - temperature) * 0.02 + chance.gauss(0, 0.25)
        pressure = 1.35 + temperature / 160 + chance.gauss(0, 0.004) + 0.02 * math.sin(at_s / 900)
        lines.append(f"{at:%Y-%m-%dT%H:%M:%SZ},{temperature:.2f},{pressure:.3f}")
    return "\n".join(lines) + "\n"


def main(picture: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="edgewater-picture-") as name:
        folder = Path(name)
        (folder / "boiler.py").write_text(FUNCTION)
        (folder / "day.csv").write_text(_day(time.time()))
        up = Running(folder / "data", str(folder / "boiler.py"), "--device", DEVICE, "--mqtt-port", "0")
        try:
            up.start()
            found = re.search(r"console (http://127\.0\.0\.1:\d+)", up.output)
            assert found is not None, up.output
            command = edgewater("import", folder / "day.csv", "--device", DEVICE, "--dir", folder / "data")
            subprocess.run(command, check=True, timeout=2 * DEADLINE_S)
            with Browser(folder) as browser:
                browser.ask("Emulation.setScrollbarsHidden", hidden=True)
                browser.open(f"{found[1]}/device.html?id={DEVICE}&theme=light", width=WIDTH, height=HEIGHT)
                browser.until("document.querySelectorAll('canvas').length === 2")
                browser.value("document.querySelector('#range button:nth-child(2)').click()")  # a day
                browser.until("document.querySelector('#note').textContent.includes('minutes')")
                browser.picture(picture)
            up.interrupt()
        finally:
            up.product.kill()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
