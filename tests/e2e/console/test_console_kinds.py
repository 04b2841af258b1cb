"""Test in a real browser how counters and states are registered and shown."""

import pytest

from edgewater_server.console import users
from edgewater_server.console.access.auth import Authenticator
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import LAPTOP, choose, create, list_texts, open_dashboard, save
from tests.e2e.console.test_console_states import click, sign_in, wait_for_text
from tests.support.fakes.fake_stack import FakeStack

START_S = 1_772_323_200  # 2026-03-01 00:00 UTC
SPAN = f"from={START_S}&to={START_S + 10 * 3600}"
DURATIONS = ["<b>FAULT: 5 h", "RUN: 3 h 30 min", "unknown: 1 h 30 min"]


@pytest.fixture
def stack(tmp_path, browser):
    def write(name, values_by_hour):
        write_points(tmp_path, "press", name, [(START_S + 3600 * at, value) for at, value in values_by_hour.items()])

    write("energy", {2: 500, 3: 503, 4: 503, 5: 507, 6: 509, 9: 518, 10: 520})
    write("mode", {-48: "RUN", 3.5: "unavailable", 5: "<b>FAULT"})
    write("speed", {-48: 2, 2: 3, 7: 1})
    write("speed", {5: "unavailable"})
    register(tmp_path, {"*": {"energy.unit": "kWh", "mode.kind": "state", "speed.kind": "state"}})
    with FakeStack(tmp_path) as fake_stack:
        yield fake_stack
        browser.value("window.confirm = () => true; $('#cancel')?.click()")
        browser.open("about:blank", width=LAPTOP[0], height=LAPTOP[1])


def test_dashboard_shows_bars_totals_and_steps_and_leaves_out_what_is_unknown(browser, stack):
    register(stack.directory, {"press": {"energy.kind": "counter"}})
    charts = [{"kind": "chart", "readings": [name]} for name in ("energy", "speed", "mode")]
    others = [{"kind": "state", "reading": "speed"}, {"kind": "total", "reading": "energy"}]
    open_dashboard(browser, stack, f"{create(stack, *charts, *others)}&{SPAN}")

    wait_for_text(browser, "[data-kind=total]", "at least\n20 kWh")
    wait_for_text(browser, "[aria-label=energy]", "total at least 20 kWh (2 h unknown)")
    wait_for_text(browser, "[data-kind=state]", "unknown")
    wait_for_text(browser, "[aria-label=mode]", "RUN")
    assert list_texts(browser, "[aria-label=mode] .legend li") == DURATIONS
    browser.until("$('[aria-label=speed] canvas')?.labels?.length > 0")
    assert browser.value("findMarks('[aria-label=energy]', 'line-1', [0.15, 0.25, 0.45])") == [False, True, True]
    assert browser.value("findMarks('[aria-label=speed]', 'line-1', [0.05, 0.6, 0.95])") == [True, False, True]


@pytest.mark.extended
def test_editor_offers_the_width_of_a_counters_bars(browser, stack):
    register(stack.directory, {"press": {"energy.kind": "counter"}})
    open_dashboard(browser, stack, create(stack, {"kind": "alarms"}))
    click(browser, "#edit")
    click(browser, "#add")
    choose(browser, "#panel-form", "energy")
    choose(browser, "#panel-form", "Month")
    wait_for_text(browser, "#panel-form .preview", "kWh per month")
    choose(browser, "#panel-form", "Add")
    document = save(browser, stack)
    assert document["panels"][-1]["every"] == "month"


@pytest.mark.extended
def test_kind_chosen_on_the_page_of_a_device_changes_its_chart(browser, stack):
    browser.open(f"{stack.url}/device.html?id=press&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, ".state-history", "RUN")
    assert list_texts(browser, ".state-history li") == DURATIONS

    wait_for_text(browser, "#register", "Save")
    browser.value("typeInto(`#register [name='energy.kind']`, 'counter')")
    choose(browser, "#register", "Save")
    wait_for_text(browser, ".reading .use", "Use per hour, total at least 20 kWh")
    assert list_texts(browser, ".reading h3") == ["energy", "mode", "speed"]
    kinds = browser.value("[...document.querySelectorAll('#register select')].map((item) => item.value)")
    assert kinds == ["counter", "", "state", "state"]


@pytest.mark.extended
def test_guess_is_marked_for_all_and_ends_when_an_editor_declares_the_meter(browser, stack):
    totals = [500, 503, 506, 509, 4, 7, 10, 13, 16, 19, 22]
    write_points(stack.directory, "pump", "water", [(START_S + 3600 * at, value) for at, value in enumerate(totals)])
    register(stack.directory, {"pump": {"water.kind": "counter"}})
    panels = [{"kind": "chart", "readings": ["water"]}, {"kind": "total", "reading": "water"}]
    dashboard = f"{create(stack, *panels)}&{SPAN}"
    advice = "never or daily, set water.restarts"

    open_dashboard(browser, stack, dashboard)
    for panel in ("[data-kind=chart]", "[data-kind=total]"):
        wait_for_text(browser, panel, "rests on a guess")
        wait_for_text(browser, panel, advice)
    browser.until("$('[data-kind=chart] canvas')?.labels?.length > 0")
    assert browser.value("findMarks('[data-kind=chart]', 'warn', [0.15, 0.35, 0.85])") == [False, True, False]

    browser.open(f"{stack.url}/device.html?id=pump&{SPAN}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "main", advice)
    wait_for_text(browser, "#register", "Save")
    browser.value("typeInto(`#register [name='water.restarts']`, 'never')")
    choose(browser, "#register", "Save")
    wait_for_text(browser, ".reading .use", "total at least 27 (60 min unknown)")
    assert "Dot:" not in browser.value("$('main').innerText")

    register(stack.directory, {"pump": {"water.restarts": ""}})
    users.set_password(stack.directory, "anna", "three plain words", "look")
    stack.console.app.access = Authenticator(users.ConsoleUsers(stack.directory))
    sign_in(browser, f"{stack.url}/dashboard.html?id={dashboard}")
    wait_for_text(browser, ".who", "anna")
    wait_for_text(browser, "[data-kind=chart]", "Dot: rests on a guess")
    wait_for_text(browser, "[data-kind=total]", "rests on a guess")
    assert "water.restarts" not in browser.value("$('main').innerText")
