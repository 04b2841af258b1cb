"""Test in a real browser that panels can be read at a glance: colours, names, sizes, dates and scales."""

import time

import pytest

from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import LAPTOP, WALL, create, list_texts, open_dashboard
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.fakes.fake_stack import FakeStack

START_S = 1_772_323_200  # 2026-03-01 00:00 UTC
SPAN = f"from={START_S}&to={START_S + 10 * 3600}"
MODES = ["RUN", "IDLE", "SETUP", "FAULT", "PURGE", "RINSE"]
SITES = ["east", "north", "south", "west", "yard", "yard"]
LABELS = [f"Press ({detail})" for detail in ("east", "north", "p4", "p5", "south", "west")]
GREEN, RED, BROWN = "rgb(46, 163, 88)", "rgb(179, 38, 30)", "rgb(143, 106, 66)"
STATES = {"kind": "state", "reading": "mode", "width": 6, "height": 2}
TIMELINES = {"kind": "chart", "readings": ["mode"], "width": 6, "height": 2}
TOTAL = {"kind": "total", "reading": "energy", "width": 2, "height": 2}
BARS = {"kind": "sql", "show": "bars", "sql": "FROM (VALUES ('a', 0.42), ('b', 0.83)) t(shift, oee)", "height": 2}
COSTS = [
    {"stream": "costs", "device": "p0", "width": 3, "height": 2, **keys}
    for keys in (
        {"kind": "total", "reading": "cost", "adds_up": True},
        {"kind": "chart", "readings": ["cost"], "adds_up": True},
        {"kind": "value", "reading": "cost"},
        {"kind": "gauge", "reading": "cost"},
        {"kind": "chart", "readings": ["cost"]},
    )
]


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    """Serve six machines with one name. Each lacks another of the modes, and each meter counts in another magnitude."""
    directory = tmp_path_factory.mktemp("wall")
    entries = {
        "*": {"mode.kind": "state", "mode.colors": "Purge:brown", "energy.kind": "counter", "energy.unit": "kWh"}
    }
    for index, site in enumerate(SITES):
        device = f"p{index}"
        entries[device] = {"name": "Press", "site": site}
        write_points(directory, device, "mode", [(START_S + 7000 * at, MODES[(index + at) % 6]) for at in range(5)])
        write_points(directory, device, "energy", [(START_S + 3600 * at, at * 11.0**index) for at in range(10)])
    register(directory, entries)

    with open_commits(directory / "lake") as commits:
        register_job(commits, build_job("energy", costs="SELECT device, ts, value * 2 AS cost FROM readings"))
        refresh(commits, time.time_ns() // 1000)

    with FakeStack(directory) as fake_stack:
        yield fake_stack


def map_visible(browser, selector, expression):
    visible = f"[...document.querySelectorAll('{selector}')].filter((item) => item.checkVisibility())"
    return browser.value(f"{visible}.map((item) => {expression})")


def read_colours(browser):
    pair = "[item.parentElement.querySelector('bdi').innerText, getComputedStyle(item).color]"
    return set(map(tuple, map_visible(browser, ".lamp, .state-history .swatch", pair)))


def test_state_has_its_default_or_chosen_colour_on_every_device_panel_and_page(browser, stack):
    open_dashboard(browser, stack, f"{create(stack, STATES, TIMELINES)}&{SPAN}&theme=light")
    wait_for_text(browser, ".text-states", "RUN")
    wait_for_text(browser, ".state-rows", "RUN")
    colours = read_colours(browser)
    assert list_texts(browser, ".content .age") == []

    browser.open(f"{stack.url}/device.html?id=p2&{SPAN}&theme=light", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, ".state-history", "PURGE")
    colours |= read_colours(browser)

    assert sorted(state for state, _ in colours) == sorted(MODES)
    assert colours >= {("RUN", GREEN), ("FAULT", RED), ("PURGE", BROWN)}


@pytest.mark.extended
def test_wall_display_drops_legends_before_it_hides_a_machine(browser, stack):
    filler = {"kind": "alarms", "width": 12, "height": 4}
    open_dashboard(browser, stack, f"{create(stack, STATES, TIMELINES, filler)}&{SPAN}&wall", WALL)
    browser.until("$('.text-states') && $('.state-rows') !== null")

    assert map_visible(browser, ".state-rows a, .text-states .caption", "item.innerText") == LABELS * 2
    assert min(map_visible(browser, ".state-rows strong", "parseFloat(getComputedStyle(item).fontSize)")) >= 18
    assert map_visible(browser, ".state-history .legend", "item.innerText") == []
    assert browser.value("findClippedTexts()") == []


@pytest.mark.extended
def test_totals_of_an_ended_range_have_one_size_and_no_age_and_bars_have_a_scale(browser, stack):
    singles = [TOTAL | {"device": device} for device in ("p0", "p3", "p5")]
    open_dashboard(browser, stack, f"{create(stack, *singles, TOTAL | {'width': 6}, BARS)}&{SPAN}")
    browser.until("$('.bars') && document.querySelectorAll('.figure').length === 9")

    for selector in (".single .figure", ".panel:not(.single) .figure"):
        assert len(set(map_visible(browser, selector, "getComputedStyle(item).fontSize"))) == 1
    assert list_texts(browser, ".content .age") == []

    assert list_texts(browser, ".scale span") == ["0.00", "0.25", "0.50", "0.75", "1.00"]
    shares = map_visible(browser, ".track > span", "item.offsetWidth / $('.scale').offsetWidth")
    assert shares == pytest.approx([0.42, 0.83], abs=0.01)


@pytest.mark.extended
def test_panels_of_a_jobs_table_show_the_date_of_their_last_row(browser, stack):
    open_dashboard(browser, stack, f"{create(stack, *COSTS)}&{SPAN}")
    browser.until("document.querySelectorAll('.date').length === 5")

    dates = [text.replace(" 2026", "") for text in list_texts(browser, ".date")]
    assert dates == ["last entry 1 Mar, 09:00"] * 2 + ["1 Mar, 09:00"] * 3
    assert list_texts(browser, ".content .digits") == ["90"] * 2 + ["18"] * 3
    assert list_texts(browser, ".content .age, .old") == []


@pytest.mark.extended
def test_charts_page_shows_and_offers_devices_by_name(browser, stack):
    browser.open(f"{stack.url}/charts.html?d=p0&r=energy&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, ".line a", "Press")

    browser.value("typeInto('[name=reading]', 'Press (north')")
    browser.until("$('#offered option')?.value === 'Press (north, p1): energy'")
    browser.value("typeInto('[name=reading]', $('#offered option').value)")
    click(browser, "#add button")

    wait_for_text(browser, "#lines table", "north")
    assert list_texts(browser, ".line a") == LABELS[:2]
