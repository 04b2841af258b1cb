"""Add a map of a month of deliveries in a real browser."""

import random
import time

import pytest

from tests.e2e.console.plant import write_points
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, choose, create, open_dashboard, open_editor, save
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack

DAY_S = 86_400
DEPOT = (48.137, 11.575)
VANS = [f"van-{number}" for number in range(1, 6)]
MEASURE_FILL = """(() => {
    const tracks = $('.map-track').parentNode.getBoundingClientRect();
    const map = $('.leaflet-container').getBoundingClientRect();
    return Math.max(tracks.width / (map.width - 96), tracks.height / (map.height - 80));
})()"""
"""The share of the map's width or height, without its padding, that the tracks take."""


def drive(seed, end_s):
    """Return the times and places of a tour from the depot on each of 29 days, with a fix every five minutes."""
    chance = random.Random(seed)
    fixes = []
    for day in reversed(range(29)):
        latitude, longitude = DEPOT
        for step in reversed(range(40)):
            fixes.append((end_s - day * DAY_S - step * 300, latitude, longitude))
            latitude += chance.uniform(-0.012, 0.012)
            longitude += chance.uniform(-0.03, 0.03)
    return fixes


@pytest.fixture
def stack(tmp_path):
    """One fix of each van has a wrong sign."""
    for van in VANS:
        times, latitudes, longitudes = map(list, zip(*drive(van, int(time.time())), strict=True))
        longitudes[500] *= -1
        write_points(tmp_path, van, "latitude", zip(times, latitudes, strict=True))
        write_points(tmp_path, van, "longitude", zip(times, longitudes, strict=True))
    with FakeStack(tmp_path) as fake_stack:
        yield fake_stack


@pytest.mark.extended
def test_new_map_fills_its_row_and_the_tours_fill_the_map(browser, stack, tmp_path):
    identifier = create(stack, {"kind": "alarms", "width": 12, "height": 1}, name="Deliveries")
    open_editor(browser, stack, identifier)
    click(browser, "#add")
    choose(browser, "#panel-form", "Map")
    wait_for_text(browser, ".preview", "van-1")
    click(browser, "#panel-form .bar > button.main")
    save(browser, stack)

    for name, size in {"wide": LAPTOP, "phone": PHONE}.items():
        open_dashboard(browser, stack, f"{identifier}&last={30 * DAY_S}", size)
        browser.until(f"document.querySelectorAll('.map-track').length === {len(VANS)}")
        browser.picture(tmp_path / f"new-map-{name}.png")

        assert browser.value("$('[data-kind=map]').offsetWidth / $('#board').offsetWidth") > 0.95
        assert browser.value(MEASURE_FILL) > 0.9
        # With a wild fix, the map would reach to the Atlantic.
        assert browser.value("$('.leaflet-control-scale-line').textContent") in ("3 km", "5 km", "10 km", "20 km")
    assert browser.errors == []
