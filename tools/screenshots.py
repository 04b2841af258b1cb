"""Regenerate the pictures of the README and the manual from `edgewater demo --plant`.

    python -m tools.screenshots

The bakery has nothing that moves, so three simulated vans are imported for the map, after the other pictures.
It takes about two minutes, needs Chromium, and leaves only the files in docs/images behind.
"""

import csv
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.store import create_dashboard
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import open_stack_lake
from tests.support.processes import edgewater
from tests.support.services.browser import Browser
from tests.support.wait import DEADLINE_S, until

FOLDER = Path(__file__).parents[1] / "docs" / "images"
WIDTH = 1200
DRAWING_S = 3
QUERY = "SELECT ts, device, temperature, power\nFROM wide\nORDER BY ts DESC\nLIMIT 6"
FAN_PANELS: list[dict[str, object]] = [{"kind": "controls", "title": "Fans", "width": 12, "height": 2}]
VAN_PANELS: list[dict[str, object]] = [
    {"kind": "map", "title": "Vans", "width": 12, "height": 4, "devices": "van-*"},
]
DEPOT = (48.137, 11.575)
ROUTES = {
    "van-1": [DEPOT, (48.142, 11.560), (48.141, 11.535), (48.152, 11.531), (48.158, 11.505), (48.151, 11.470)],
    "van-2": [DEPOT, (48.148, 11.581), (48.160, 11.586), (48.158, 11.612), (48.149, 11.617), (48.153, 11.662)],
    "van-3": [DEPOT, (48.129, 11.583), (48.127, 11.604), (48.116, 11.601), (48.112, 11.626), (48.121, 11.648)],
}
FIXES_PER_LEG = 8


class Picture(NamedTuple):
    """A picture of a page. `text` appears once the page is complete."""

    name: str
    page: str
    text: str
    height: int


def list_plant_pictures(dashboard: str) -> list[Picture]:
    return [
        Picture("dashboard", f"dashboard.html?id={dashboard}", "alarm: too hot", 915),
        Picture("overview", "?", "Bakery", 708),
        Picture("devices", "devices.html?", "Oven 3", 420),
        Picture("device", "device.html?id=oven-2", "temperature", 1265),
        Picture("alarms", "alarms.html?", "too hot", 570),
        Picture("jobs", "jobs.html?", "batches", 460),
        Picture("sql", f"ask.html?{urlencode({'sql': QUERY})}", "6 rows", 745),
    ]


def add_dashboard(plant: Path, name: str, panels: list[dict[str, object]]) -> str:
    """Store a dashboard of the last hour, and return its page."""
    dashboard = decode_dashboard(json.dumps({"version": 9, "name": name, "last_s": 3600, "panels": panels}))
    with open_stack_lake(plant / DIRECTORY_DEFAULT) as lake:
        stored = create_dashboard(lake, dashboard, "demo", datetime.now(UTC))
    return f"dashboard.html?id={stored.id}"


def import_vans(plant: Path) -> None:
    """Import a fix for each minute of each route, so that the routes end now."""
    with (plant / "vans.csv").open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(["time", "device", "latitude", "longitude"])
        for van, route in ROUTES.items():
            at = datetime.now(UTC) - timedelta(minutes=FIXES_PER_LEG * (len(route) - 1))
            for start, end in pairwise(route):
                for fix in range(1, FIXES_PER_LEG + 1):
                    at += timedelta(minutes=1)
                    position = [a + (b - a) * fix / FIXES_PER_LEG for a, b in zip(start, end, strict=True)]
                    writer.writerow([at.isoformat(), van, *position])

    subprocess.run(edgewater("import", "vans.csv", "--device-column", "device"), cwd=plant, check=True)


def take_picture(browser: Browser, console_url: str, picture: Picture) -> None:
    browser.open(f"{console_url}{picture.page}&theme=light", width=WIDTH, height=picture.height)
    if picture.name == "sql":  # A query from a link does not run by itself.
        browser.until("document.body?.innerText.includes('Review it')")
        browser.value("document.querySelector('form#ask').requestSubmit()")

    browser.until(f"document.body?.innerText.includes({picture.text!r})")
    time.sleep(DRAWING_S)  # A page says that it is loading only after a delay.
    browser.until("!document.querySelector('#board .content:empty, .loading:not(:empty)')")
    time.sleep(DRAWING_S)
    browser.picture(FOLDER / f"{picture.name}.png")


def take_pictures(browser: Browser, plant: Path, console_url: str, dashboard: str) -> None:
    browser.ask("Emulation.setScrollbarsHidden", hidden=True)
    environment = {**os.environ, "LOGNAME": "operator"}  # The panel shows who has set the control.
    # A fan reports nothing until it gets a command.
    for oven, value in (("oven-1", "off"), ("oven-2", "auto")):
        subprocess.run(edgewater("controls", "set", "fan", oven, value), cwd=plant, env=environment, check=True)

    for picture in list_plant_pictures(dashboard):
        take_picture(browser, console_url, picture)

    fans = add_dashboard(plant, "Cooling", FAN_PANELS)
    take_picture(browser, console_url, Picture("controls", fans, "too hot", 460))

    import_vans(plant)
    vans = add_dashboard(plant, "Deliveries", VAN_PANELS)
    take_picture(browser, console_url, Picture("map", vans, "Vans", 755))


def main() -> None:
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="edgewater-pictures-") as name:
        folder = Path(name)
        plant = folder / "edgewater-plant"
        log = folder / "demo.log"
        with log.open("w") as output:
            demo = subprocess.Popen(edgewater("demo", "--plant"), cwd=folder, stdout=output, stderr=output)
        try:
            address = until(
                lambda: re.search(r"(http://\S+/)dashboard\.html\?id=(\w+)", log.read_text()), what="the demo"
            )
            until((plant / "alarms.jsonl").exists, what="the alarm")
            with Browser(folder) as browser:
                take_pictures(browser, plant, console_url=address[1], dashboard=address[2])
        finally:
            demo.send_signal(signal.SIGTERM)
            demo.wait(DEADLINE_S)


if __name__ == "__main__":
    main()
