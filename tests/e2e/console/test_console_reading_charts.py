"""Read charts, totals and maps in a real browser: with the pointer, with a finger, and through the legend."""

import csv
import math
import time
from datetime import UTC, datetime

import pyarrow as pa
import pytest

import lake
from lake.tables.aggregate import partials_from
from tests.e2e.console.plant import build_points, register
from tests.e2e.console.test_console_dashboards import LAPTOP, PHONE, choose, create, list_texts, open_dashboard
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.cases import extended_except
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download
from tests.support.wait import until

DAY_S = 86_400
START_S = 1_772_323_200  # 2026-03-01 00:00 UTC
WEEK = f"from={START_S}&to={START_S + 7 * DAY_S}"
PLUGS = [f"plug-{number:02}" for number in range(1, 13)]
VANS = ["van-1", "van-2", "van-3"]
LONG_NAME = "Refrigerated delivery van of the northern depot, with trailer"
IS_PLOTTED = "$('canvas')?.labels?.length > 0"
# The numbers of the lines whose colours are on the chart.
LIST_COLOURS = """(() => {
    const { width, height } = $('canvas');
    const { data } = $('canvas').getContext('2d').getImageData(0, 0, width, height);
    const pixels = [...new Set(new Uint32Array(data.buffer))].filter((pixel) => pixel >>> 24 > 100);
    return Array.from({ length: 12 }, (_, index) => index + 1).filter((number) => {
        const hex = getComputedStyle(document.documentElement).getPropertyValue(`--line-${number}`).trim();
        const parts = [1, 3, 5].map((start) => parseInt(hex.slice(start, start + 2), 16));
        return pixels.some((pixel) => parts.every((part, at) => Math.abs(((pixel >>> (8 * at)) & 255) - part) < 4));
    });
})()"""


def choose_noon_zone():
    """Return a zone in which it is about noon, so that no day ends during the tests."""
    return f"Etc/GMT{datetime.now(UTC).hour - 12:+}"


def write_rows(directory, series):
    rows = pa.concat_tables(build_points(*item) for item in series)
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    """On day D of March, plug N draws 100 N + D watts, and 20 more at noon. The heater's level is a state."""
    directory = tmp_path_factory.mktemp("reading")
    now_s = int(time.time())
    hours = [(START_S + 3600 * hour, hour // 24 + 1, hour % 24) for hour in range(7 * 24)]
    series = [("heater", "power", [(at_s, 5000 + day) for at_s, day, hour in hours if hour == 0])]
    for number, plug in enumerate(PLUGS, 1):
        series.append((plug, "power", [(at_s, 100 * number + day + 20 * (hour == 12)) for at_s, day, hour in hours]))
        series.append((plug, "energy", [(at_s, number * (at_s - START_S) / 3600) for at_s, _, _ in hours]))

    # The roof's peak is at 06:00 local time, six hours before a week until now begins.
    series.append(("roof", "sun", [(now_s - 3600 * age, 1245 if age % 24 == 6 else 629) for age in range(9 * 24)]))
    for number, van in enumerate(VANS):
        ages = range(60, -1, -1)
        north = [(now_s - 60 * age, 48 + age / 500 if age not in (30, 31) else -48) for age in ages]
        east = [(now_s - 60 * age, 11 + age / 300 + number * math.sin(age / 20) / 20) for age in ages]
        series += [(van, "latitude", north), (van, "longitude", east)]
    series.append(("till", "takings", [(START_S + 3600 * hour, 83795.367 + 1000.25 * hour) for hour in range(3)]))
    write_rows(directory, series)

    register(directory, {"till": {"takings.unit": "EUR"}, "van-1": {"name": LONG_NAME}})
    register(directory, {"*": {"power.unit": "W", "energy.kind": "counter"}, "heater": {"power.kind": "state"}})
    with FakeStack(directory) as fake_stack:
        yield fake_stack


@pytest.fixture(autouse=True)
def utc_days(stack):
    stack.console.timezone = "UTC"


def open_charts(browser, stack, devices, query, size=LAPTOP, name="power"):
    lines = "&".join(f"d={device}&r={name}" for device in devices)
    browser.open(f"{stack.url}/charts.html?{lines}&{query}", width=size[0], height=size[1])
    browser.until(IS_PLOTTED)


def find_point(browser, selector, share):
    box = browser.value(f"$({selector!r}).getBoundingClientRect().toJSON()")
    return {"x": box["x"] + box["width"] * share, "y": box["y"] + box["height"] / 2}


def tap(browser, point):
    browser.ask("Input.dispatchTouchEvent", type="touchStart", touchPoints=[point])
    browser.ask("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])


def wait_for_readout(browser, share, expected, *, is_finger=False):
    """Point at a share of the first chart's width until the readout says `expected`. Late parts may move the chart."""

    def is_shown():
        point = find_point(browser, ".u-over", share)
        if is_finger:
            tap(browser, point)
        else:
            browser.ask("Input.dispatchMouseEvent", type="mouseMoved", **point)
        return expected in " ".join((browser.value("$('.readout')?.innerText") or "").split())

    until(is_shown, what=f"the readout to say {expected}")
    box = browser.value("$('.readout').getBoundingClientRect().toJSON()")
    width, height = browser.value("[innerWidth, innerHeight]")
    assert (box["left"] >= 0, box["top"] >= 0, box["right"] <= width, box["bottom"] <= height) == (True,) * 4


@pytest.mark.parametrize("size", extended_except([LAPTOP, PHONE], LAPTOP))
def test_pointer_and_finger_get_the_values_of_one_day_with_its_date(browser, stack, size):
    open_charts(browser, stack, ["plug-01", "heater"], f"{WEEK}&interval=86400&show=max", size)
    wait_for_readout(browser, 2.8 / 7, "3 Mar 2026 heater 5,003 W plug-01 123 W", is_finger=size == PHONE)
    assert [text for text in list_texts(browser, "#lines td") if text in ("123", "5,003")] == ["123", "5,003"]

    if size == PHONE:
        tap(browser, find_point(browser, "h1", 0.5))
    else:
        browser.ask("Input.dispatchMouseEvent", type="mouseMoved", **find_point(browser, "h1", 0.5))
    browser.until("$('.readout') === null")
    assert browser.errors == []


def measure(browser, selector):
    elements = f"[...document.querySelectorAll({selector!r})]"
    return browser.value(f"{elements}.map((item) => item.getBoundingClientRect().toJSON())")


def download_devices(browser, folder):
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(folder))
    click(browser, "#download")
    choose(browser, "#downloading", "CSV")
    rows = csv.DictReader(wait_for_download(folder, "*.csv").read_text("utf-8-sig").splitlines())
    return [row["device"] for row in rows]


def test_link_of_charts_keeps_the_isolated_line_and_the_zone_and_earlier_gives_whole_days(browser, stack, tmp_path):
    stack.console.timezone = None
    open_charts(browser, stack, ["plug-01", "plug-02"], f"{WEEK}&interval=86400")
    own_zone = browser.value("Intl.DateTimeFormat().resolvedOptions().timeZone")
    choose(browser, ".legend", "plug-02")
    browser.value("navigator.clipboard.writeText = async (text) => { window.copied = text; }")
    click(browser, "#copy-link")
    link = browser.value("window.copied")

    browser.ask("Emulation.setTimezoneOverride", timezoneId="Pacific/Chatham")
    try:
        browser.open(link, width=LAPTOP[0], height=LAPTOP[1])
        browser.until(IS_PLOTTED)
        assert list_texts(browser, "#span")[0].endswith(own_zone)
    finally:
        browser.ask("Emulation.setTimezoneOverride", timezoneId="")
    assert list_texts(browser, ".legend [aria-pressed=true]") == ["plug-02"]
    assert set(download_devices(browser, tmp_path)) == {"plug-02"}

    choose(browser, "#range", "1 week")
    wait_for_text(browser, "#span", "to now")
    click(browser, "[aria-label=Earlier]")
    browser.until("$('#span').textContent.match(/00:00/g)?.length === 2")


def test_pointer_has_the_stored_number_and_a_total_its_cents_or_its_reason(browser, stack):
    panels = [{"kind": "chart", "readings": ["takings"]}, {"kind": "total", "reading": "takings", "device": "till"}]
    dashboard = create(stack, *panels)
    open_dashboard(browser, stack, f"{dashboard}&from={START_S}&to={START_S + 2 * 3600}")
    browser.until(IS_PLOTTED)
    wait_for_readout(browser, 0.01, "till 83,795.367 EUR")
    assert list_texts(browser, ".figure") == ["2,000.50 EUR"]

    choose(browser, "#days", "Yesterday")
    wait_for_text(browser, "[data-kind=total]", "no reading since 1 Mar")


def test_map_of_the_past_says_that_its_dots_are_current_and_a_phone_shows_whole_names(browser, stack):
    open_dashboard(browser, stack, f"{create(stack, {'kind': 'map', 'tracks': False})}&{WEEK}", PHONE)
    wait_for_text(browser, ".notes", "The dots show where the devices are now.")
    wait_for_text(browser, ".map-frame", LONG_NAME)
    frame, *names, buttons = measure(browser, ".map-frame, .leaflet-tooltip, .leaflet-control-zoom")
    for box in names:
        assert min(box["left"] - frame["left"], frame["right"] - box["right"], box["top"] - frame["top"]) > -1
        assert box["left"] >= buttons["right"] or box["top"] >= buttons["bottom"]

    click(browser, "#edit")
    click(browser, "#add")
    browser.until("$('#panel-form[open]') !== null")
    dialog, footer = measure(browser, "#panel-form, #panel-form form > .bar")
    assert dialog["bottom"] - footer["bottom"] < 2, "the form would show below its buttons"
    browser.value("window.confirm = () => true; $('#cancel').click()")


def test_device_list_breaks_neither_a_short_name_nor_a_value(browser, stack):
    browser.open(f"{stack.url}/devices.html?q=plug-01", width=1000, height=800)
    wait_for_text(browser, ".last-value", "167")
    browser.value("$('td.below').append('a long state '.repeat(100))")
    assert {box["height"] < 30 for box in measure(browser, "td.top-left a, .last-value .digits")} == {True}


def test_twelve_bars_have_twelve_colours_and_the_legend_isolates_one(browser, stack, tmp_path):
    open_dashboard(browser, stack, f"{create(stack, {'kind': 'chart', 'readings': ['energy'], 'width': 12})}&{WEEK}")
    browser.until(IS_PLOTTED)
    assert browser.value(LIST_COLOURS) == list(range(1, 13))
    wait_for_readout(browser, 1.5 / 7, "2 Mar 2026 plug-12 288 plug-11 264")

    choose(browser, ".legend", "plug-08")
    until(lambda: browser.value(LIST_COLOURS) == [8], what="one line")
    click(browser, "#share")
    browser.until("$('#sharing input') !== null")
    browser.open(browser.value("$('#sharing input').value"), width=LAPTOP[0], height=LAPTOP[1])
    browser.until(IS_PLOTTED)
    assert browser.value(LIST_COLOURS) == [8]
    assert download_devices(browser, tmp_path) == ["plug-08"] * 7
    choose(browser, ".legend", "plug-08")
    until(lambda: len(browser.value(LIST_COLOURS)) == 12, what="all lines")
    assert browser.errors == []


@pytest.mark.extended
def test_single_day_is_drawn_across_the_chart_and_an_isolated_line_fills_the_axis(browser, stack):
    open_charts(browser, stack, ["plug-01", "plug-12"], f"from={START_S}&to={START_S + DAY_S}&interval=86400&show=max")
    assert browser.value("findMarks('main', 'line-2', [0.1, 0.5, 0.9])") == [True] * 3
    assert "Striped" not in browser.value("$('#lines').innerText")

    choose(browser, ".legend", "plug-01")
    browser.until("Math.max(...$('canvas').labels.map(({ text }) => Number(text.replace(',', '')) || 0)) < 300")


@pytest.mark.extended
def test_week_of_days_starts_at_midnight_and_the_running_day_is_marked(browser, stack):
    stack.console.timezone = choose_noon_zone()
    open_charts(browser, stack, ["roof"], f"last={7 * DAY_S}&interval=86400&show=max", name="sun")
    assert ", 00:00 to now" in list_texts(browser, "#span")[0]
    wait_for_readout(browser, 0.02, "roof 1,245")
    wait_for_readout(browser, 0.98, "(the day is still running) roof 1,245")
    wait_for_text(browser, "#lines", "Striped: the day is still running.")


@pytest.mark.extended
def test_bar_of_a_day_that_the_range_cuts_is_striped(browser, stack):
    panel = {"kind": "chart", "readings": ["energy"], "device": "plug-01", "width": 12}
    open_dashboard(browser, stack, f"{create(stack, panel)}&from={START_S + DAY_S // 2}&to={START_S + 6 * DAY_S}")
    wait_for_text(browser, ".notes", "Striped: only a part of the day.")
    browser.until(IS_PLOTTED)
    assert browser.value("findMarks('main', 'edge', [0.04, 0.5])") == [True, False]
    wait_for_readout(browser, 0.04, "1 Mar 2026, 12:00 to 00:00 (only a part of the day) plug-01 12")


@pytest.mark.extended
def test_current_values_say_so_only_beside_a_range_that_has_ended(browser, stack):
    panels = [{"kind": kind, "reading": "sun"} for kind in ("value", "gauge", "state")]
    dashboard = create(stack, *panels)
    for query, count in (("day=yesterday", 3), ("last=3600", 0)):
        open_dashboard(browser, stack, f"{dashboard}&{query}")
        browser.until("document.querySelectorAll('.figure, .lamp').length === 3")
        marked = [text for text in list_texts(browser, ".figure, .state-rows p") if text.startswith("now")]
        assert len(marked) == count


@pytest.mark.extended
def test_total_of_a_reading_that_is_no_counter_says_so_and_has_no_number(browser, stack):
    panels = [{"kind": "total", "title": name, "reading": name, "device": "plug-01"} for name in ("power", "energy")]
    open_dashboard(browser, stack, f"{create(stack, *panels)}&from={START_S}&to={START_S + DAY_S}")
    wait_for_text(browser, "[aria-label=power]", "“power” is no counter")
    assert list_texts(browser, ".figure") == ["24"]
    assert "restarts" not in browser.value("$('#board').innerText")
    assert "counter" not in browser.value("$('[aria-label=energy]').innerText")


@pytest.mark.extended
def test_map_names_all_vans_at_a_depot_ignores_wild_fixes_and_follows_after_a_tap(browser, stack):
    open_dashboard(browser, stack, create(stack, {"kind": "map", "devices": "van-*"}), PHONE)
    browser.until("$('.leaflet-tooltip') !== null")
    assert list_texts(browser, ".leaflet-tooltip") == ["".join([LONG_NAME, *VANS[1:]])]
    assert list_texts(browser, ".leaflet-control-scale-line")[0] in ("2 km", "3 km", "5 km", "10 km")
    assert browser.value("parseFloat(getComputedStyle($('.map-track')).strokeWidth)") >= 3

    tap(browser, find_point(browser, ".map-marker", 0.5))
    browser.until("document.querySelectorAll('.leaflet-popup section').length === 3")
    popup = browser.value("$('.leaflet-popup').getBoundingClientRect().toJSON()")
    frame = browser.value("$('.map-frame').getBoundingClientRect().toJSON()")
    assert (popup["left"] >= frame["left"], popup["top"] >= frame["top"]) == (True, True)
    assert (browser.value("$('.map-fit')"), browser.errors) == (None, [])
