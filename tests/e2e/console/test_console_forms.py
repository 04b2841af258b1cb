"""Test in a real browser that a form saves what its user sees, once, and how the editor sizes new panels."""

import time

import pytest
from starlette.responses import JSONResponse

from edgewater_server.console.dashboards import pacing
from edgewater_server.console.device_data import device_list
from lake.commits import open_commits
from lake.devices.registry import read_registry
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import (
    IS_DRAWN,
    LAPTOP,
    call,
    choose,
    create,
    find_centre,
    list_texts,
    open_dashboard,
    open_editor,
    save,
    value_panel,
)
from tests.e2e.console.test_console_requests import Gate
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack

FRIDGES = [f"fridge-{number}" for number in range(1, 7)]
COVERED_SHARE = """(() => {
    const gap = Number.parseFloat(getComputedStyle($('#board')).gap);
    const measure = (element) => (element.offsetWidth + gap) * (element.offsetHeight + gap);
    return [...$('#board').children].reduce((sum, panel) => sum + measure(panel), 0) / measure($('#board'));
})()"""
SHORTEN_PAUSES = """{
    const real = setTimeout;
    globalThis.setTimeout = (call, ms, ...rest) => real(call, ms === 10_000 ? 300 : ms, ...rest);
}"""
"""A device's page is refreshed every ten seconds."""


class LossyGate(Gate):
    """Carries out the next save of a dashboard, and then answers as a proxy that has lost its connection."""

    loses_answer = False

    async def __call__(self, app, scope, receive, send):
        async def discard(_):
            pass

        if self.loses_answer and scope["path"] == "/api/do/save-dashboard":
            self.loses_answer = False
            await super().__call__(app, scope, receive, discard)
            await JSONResponse({}, 502)(scope, receive, send)
        else:
            await super().__call__(app, scope, receive, send)


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stack")
    for number, fridge in enumerate(FRIDGES):
        write_points(directory, fridge, "temperature", [(time.time() - 60, 3.0), (time.time(), 4.5 + number)])
    register(directory, {"*": {"temperature.unit": "°C"}})
    with pytest.MonkeyPatch.context() as patch, FakeStack(directory) as fake_stack:
        patch.setattr(pacing, "PAUSE_MAX_S", 0.2)
        patch.setattr(device_list, "CACHE_TTL_MAX_S", 0.2)
        yield fake_stack


@pytest.fixture(autouse=True)
def gate(browser, stack):
    stack.console.app.access = gate = LossyGate()
    yield gate
    gate.held = ()
    # After a failure, unsaved changes would keep the next test from navigating.
    browser.value("window.confirm = () => true; $('#cancel')?.click()")


def open_details(browser, stack, device):
    script = browser.ask("Page.addScriptToEvaluateOnNewDocument", source=SHORTEN_PAUSES)
    browser.open(f"{stack.url}/device.html?id={device}", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#register", "Save")
    browser.ask("Page.removeScriptToEvaluateOnNewDocument", **script)


def fill(browser, fields):
    for name, text in fields.items():
        browser.value(f"typeInto(`#register [name='{name}']`, {text!r})")


def get_field(name):
    return f"$(`#register [name='{name}']`).value"


def read_own(stack, device):
    with open_commits(stack.directory / "lake") as commits:
        entry = read_registry(commits.snapshot()).get(device)
    return entry.values if entry else {}


def click_mouse(browser, selector, count):
    """Click as the first or the second click of a double click does."""
    browser.value(f"$({selector!r}).scrollIntoView({{ block: 'center' }})")
    centre = find_centre(browser, f"$({selector!r})")
    for kind in ("mousePressed", "mouseReleased"):
        browser.ask("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **centre)


def list_dashboards(stack, prefix):
    listed = call(stack, "dashboards")["dashboards"]
    return [(item["name"], item["panels"]) for item in listed if item["name"].startswith(prefix)]


def add_panel(browser, kind):
    click(browser, "#add")
    choose(browser, "#panel-form", kind)
    if kind != "Alarms":
        choose(browser, ".chips", "temperature")
    click(browser, "#panel-form .bar > .main")
    browser.until(f"!$('#panel-form') && {IS_DRAWN}")


def test_details_keep_a_colleagues_change_and_ask_before_they_replace_one(browser, stack):
    open_details(browser, stack, "fridge-1")
    fill(browser, {"site": "x"})
    fill(browser, {"site": "", "owner": "Ada"})
    register(stack.directory, {"fridge-1": {"site": "north", "name": "Dairy"}})
    wait_for_text(browser, "h1", "Dairy")
    click(browser, "#register button")
    wait_for_text(browser, ".toast", "owner=Ada")
    assert read_own(stack, "fridge-1") == {"name": "Dairy", "site": "north", "owner": "Ada"}
    browser.until(f"{get_field('site')} === 'north'")

    fill(browser, {"site": "south"})
    register(stack.directory, {"fridge-1": {"site": "west", "name": "Milk"}})
    wait_for_text(browser, "h1", "Milk")
    click_mouse(browser, "#register button", 1)
    wait_for_text(browser, "#register .notice", "somebody has set site to 'west'")
    click_mouse(browser, "#register button", 2)
    assert browser.value(f"[$('#register .notice') !== null, {get_field('site')}]") == [True, "south"]
    assert read_own(stack, "fridge-1")["site"] == "west"

    click(browser, "#register button")
    wait_for_text(browser, ".toast", "site=south")
    assert read_own(stack, "fridge-1")["site"] == "south"


@pytest.mark.extended
def test_details_refuse_crossed_limits_and_warn_of_a_typo_and_of_an_inherited_unit(browser, stack):
    register(stack.directory, {"fridge-2": {"temperature.high": "5"}})
    stack.console._devices.invalidate()
    open_details(browser, stack, "fridge-2")
    fill(browser, {"setting": "temperature.low=10"})
    click(browser, "#register button")
    wait_for_text(browser, "#register .bad", "temperature.low=10 is above temperature.high=5")
    assert read_own(stack, "fridge-2") == {"temperature.high": "5"}

    fill(browser, {"setting": "temprature.unit=K", "temperature.unit": ""})
    click(browser, "#register button")
    wait_for_text(browser, "#register .warn", "did you mean 'temperature'?")
    wait_for_text(browser, "#register .warn", "temperature.unit is '°C', which is set for all devices")
    browser.until(f"{get_field('temperature.unit')} === '°C'")


@pytest.mark.extended
def test_details_show_the_saved_values_and_a_new_label_at_once(browser, stack, gate):
    open_details(browser, stack, "fridge-3")
    fill(browser, {"owner": "Ben", "temperature.kind": "state", "labelName": "Floor"})
    click(browser, "#register button")
    wait_for_text(browser, "#register .bad", "A label needs a value")

    gate.held = ("/api/device",)
    fill(browser, {"labelValue": "2"})
    click(browser, "#register button")
    wait_for_text(browser, ".toast", "Saved")
    shown = {name: browser.value(get_field(name)) for name in ("owner", "temperature.kind", "label.floor")}
    assert shown == read_own(stack, "fridge-3") == {"owner": "Ben", "temperature.kind": "state", "label.floor": "2"}
    assert browser.value(get_field("labelName")) == ""
    register(stack.directory, {"fridge-3": {"temperature.kind": ""}})  # The other tests share the stack.


def test_save_after_a_lost_answer_makes_no_second_dashboard(browser, stack, gate):
    browser.open(f"{stack.url}/dashboard.html", width=LAPTOP[0], height=LAPTOP[1])
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Cold store")
    gate.loses_answer = True
    click(browser, "#save")
    wait_for_text(browser, "#refused", "This may not have been saved.")
    add_panel(browser, "Alarms")
    save(browser, stack)
    assert list_dashboards(stack, "Cold store") == [("Cold store", 1)]

    click(browser, "#edit")
    add_panel(browser, "Alarms")
    gate.loses_answer = True
    click(browser, "#save")
    wait_for_text(browser, "#refused", "This may not have been saved.")
    save(browser, stack)
    assert list_dashboards(stack, "Cold store") == [("Cold store", 2)]


@pytest.mark.extended
def test_duplicate_and_save_as_a_panel_can_be_repeated_after_a_lost_answer(browser, stack, gate):
    identifier = create(stack, name="Bakery")
    browser.open(f"{stack.url}/dashboards.html", width=LAPTOP[0], height=LAPTOP[1])
    gate.loses_answer = True
    click(browser, "[aria-label='Duplicate Bakery']")
    wait_for_text(browser, ".failures", "The dashboard may not have been duplicated. The console did not answer")
    click(browser, "[aria-label='Duplicate Bakery']")
    wait_for_text(browser, ".toast", "Duplicated")

    browser.open(f"{stack.url}/ask.html?sql=SELECT 1", width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "main", "Review it")
    choose(browser, "#ask", "Run")
    choose(browser, "main", "Save as a panel")
    wait_for_text(browser, "#save-panel select", "Bakery")
    browser.value(f"$('#save-panel select').value = '{identifier}'")
    browser.value("$('#save-panel select').dispatchEvent(new Event('change'))")
    gate.loses_answer = True
    click(browser, "#save-panel .main")
    wait_for_text(browser, "#save-panel .notice", "502")
    click(browser, "#save-panel .main")
    wait_for_text(browser, "#title", "Bakery")
    assert list_dashboards(stack, "Bakery") == [("Bakery", 1), ("Bakery (copy)", 0)]


@pytest.mark.extended
def test_open_panel_form_offers_readings_that_arrive_later(browser, stack):
    open_editor(browser, stack, create(stack, value_panel("a")))
    click(browser, "#add")
    wait_for_text(browser, ".chips", "temperature")
    write_points(stack.directory, "fridge-4", "humidity", [(time.time(), 60.0)])
    wait_for_text(browser, ".chips", "humidity")


@pytest.mark.extended
def test_panels_of_default_sizes_fill_their_rows_and_gauges_stand_side_by_side(browser, stack):
    browser.open(f"{stack.url}/dashboard.html", width=LAPTOP[0], height=LAPTOP[1])
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Defaults")
    for kind in ("Chart", "Gauge", "Value", "State", "Alarms", "Chart"):
        add_panel(browser, kind)
    save(browser, stack)

    assert browser.value(COVERED_SHARE) > 0.99
    dials = browser.value("[...document.querySelectorAll('.dial')].map((dial) => dial.getBoundingClientRect().top)")
    assert (len(dials), len(set(dials))) == (len(FRIDGES), 1)
    assert browser.errors == []


@pytest.mark.extended
def test_value_that_becomes_a_map_gets_the_size_of_one_and_other_edits_keep_sizes(browser, stack):
    open_editor(browser, stack, create(stack, value_panel("a", width=5), value_panel("b")))
    for title, kind in (("a", "Value"), ("b", "Map")):
        click(browser, f"#board [aria-label={title}]")
        choose(browser, "#arrange", "Edit")
        choose(browser, "#panel-form", kind)
        click(browser, "#panel-form .bar > .main")

    panels = save(browser, stack)["panels"]
    assert [(panel["kind"], panel["width"], panel["height"]) for panel in panels] == [("value", 5, 1), ("map", 12, 4)]


@pytest.mark.extended
def test_edit_keeps_the_time_range_and_saves_it_unless_it_has_fixed_dates(browser, stack):
    identifier = create(stack, {"kind": "chart", "readings": ["temperature"]})
    open_dashboard(browser, stack, f"{identifier}&last=3600")
    click(browser, "#edit")
    browser.until("$('#editing') && $('#range') !== null")
    assert list_texts(browser, "#range [aria-pressed=true]") == ["1 h"]
    assert save(browser, stack)["last_s"] == 3600

    open_dashboard(browser, stack, f"{identifier}&from=86400&to=172800")
    click(browser, "#edit")
    wait_for_text(browser, "main", "Fixed dates are not saved")
    wait_for_text(browser, "#board", "No values in this time range")
    assert save(browser, stack)["last_s"] == 3600
    assert "from=86400" in browser.value("location.search")
