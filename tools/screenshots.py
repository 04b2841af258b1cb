"""Regenerate the pictures of the README and the manual from `edgewater demo --plant`.

    python -m tools.screenshots

It takes about a minute, needs Chromium, and leaves only the files in docs/images behind.
"""

from __future__ import annotations

import re
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.parse import urlencode

from tests.support.processes import edgewater
from tests.support.services.browser import Browser
from tests.support.wait import DEADLINE_S, until

FOLDER = Path(__file__).parents[1] / "docs" / "images"
WIDTH = 1200
DRAWING_S = 3
QUERY = "SELECT ts, device, temperature, power\nFROM wide\nORDER BY ts DESC\nLIMIT 6"


def list_pictures(dashboard: str) -> dict[str, tuple[str, str, int]]:
    """Return the page of each picture, a text that shows that the page is complete, and the picture's height."""
    return {
        "dashboard": (f"dashboard.html?id={dashboard}", "alarm: too hot", 915),
        "overview": ("?", "Bakery", 690),
        "devices": ("devices.html?", "Oven 3", 410),
        "device": ("device.html?id=oven-2", "temperature", 680),
        "alarms": ("alarms.html?", "too hot", 500),
        "jobs": ("jobs.html?", "batches", 480),
        "sql": (f"ask.html?{urlencode({'sql': QUERY})}", "6 rows", 680),
    }


def main() -> None:
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="edgewater-pictures-") as name:
        folder = Path(name)
        log = folder / "demo.log"
        with log.open("w") as output:
            demo = subprocess.Popen(edgewater("demo", "--plant"), cwd=folder, stdout=output, stderr=output)
        try:
            address = until(
                lambda: re.search(r"(http://\S+/)dashboard\.html\?id=(\w+)", log.read_text()), what="the demo"
            )
            until((folder / "edgewater-plant" / "alarms.jsonl").exists, what="the alarm")
            with Browser(folder) as browser:
                browser.ask("Emulation.setScrollbarsHidden", hidden=True)
                for picture, (page, text, height) in list_pictures(address[2]).items():
                    browser.open(f"{address[1]}{page}&theme=light", width=WIDTH, height=height)
                    if picture == "sql":  # A query from a link does not run by itself.
                        browser.until("document.body?.innerText.includes('Review it')")
                        browser.value("document.querySelector('form#ask').requestSubmit()")
                    browser.until(f"document.body?.innerText.includes({text!r})")
                    time.sleep(DRAWING_S)  # A page says that it is loading only after a delay.
                    browser.until("!document.querySelector('#board .content:empty, .loading:not(:empty)')")
                    time.sleep(DRAWING_S)
                    browser.picture(FOLDER / f"{picture}.png")
        finally:
            demo.send_signal(signal.SIGTERM)
            demo.wait(DEADLINE_S)


if __name__ == "__main__":
    main()
