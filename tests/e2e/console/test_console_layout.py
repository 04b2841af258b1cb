"""Test every page with long names and extreme values: no text is clipped, and axe-core finds no fault."""

import json
import time
from datetime import UTC, datetime

import pyarrow as pa
import pytest

from edgewater.status.services import AlarmsStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from lake.commits import open_commits
from tests.e2e.console.plant import register, write_points
from tests.e2e.console.test_console_dashboards import IS_DRAWN, LAPTOP, PHONE, WALL, choose, create, open_dashboard
from tests.e2e.console.test_console_states import click, press
from tests.support.cases import extended_except
from tests.support.fakes.fake_controller import install_fake_controller
from tests.support.fakes.fake_stack import FakeStack
from tests.support.required import NODE_MODULES, requires

READING = "compressor_hall_north_discharge_line_temperature_sensor_1"
TITLE = "Temperatures in the discharge lines of the northern compressor hall"
VALUES = {"a": 0.0001, "b": 1e9, "c": -123456.789}
SQL = "SELECT device, name, value, ts FROM latest WHERE value IS NOT NULL"
PANELS = [
    {"kind": "value", "title": TITLE, "reading": READING, "width": 6, "height": 1},
    {"kind": "value", "reading": READING, "device": "b", "width": 3, "height": 1},
    {
        "kind": "sql",
        "title": TITLE,
        "sql": "SELECT 1234567890.5, 'kWh' AS unit",
        "show": "number",
        "width": 3,
        "height": 1,
    },
    {"kind": "chart", "readings": [READING]},
    {"kind": "gauge", "reading": READING},
    {"kind": "state", "reading": "mode", "height": 1},
    {"kind": "alarms", "height": 1},
    {"kind": "sql", "sql": SQL},
    {"kind": "sql", "sql": "SELECT device || name, value FROM latest WHERE value IS NOT NULL", "show": "bars"},
]
PAGES = {
    "?": "#dashboards li",
    "devices.html?": "#list .digits",
    "device.html?id=b": "canvas",
    "alarms.html?": "#list td",
    "dashboards.html?": ".boards",
    f"charts.html?d=a&r={READING}&d=b&r={READING}": "canvas",
    "ask.html?": "main:has(#editor .ace_line) #answer td",
    "deployments.html?": ".states",
    "jobs.html?": "#letters",
    "calls.html?": "#list",
    "import.html?": "#drop",
}
"""Each page, and an element that it has once it is complete."""


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory, now = tmp_path_factory.mktemp("layout"), datetime.now(UTC)
    for device, value in VALUES.items():
        write_points(directory, device, READING, [(time.time() - 3600 * age, value) for age in (3, 2, 1)])
        write_points(directory, device, "mode", [(time.time() - 600, f"waiting for the operator of line {device}")])
    limits = {f"{READING}.unit": "m³/h", f"{READING}.low": "0.00005", f"{READING}.high": "999999999"}
    register(directory, {device: {"name": f"Compressor {device} in the northern hall", **limits} for device in VALUES})
    alarm = {"alarm": 1, "severity": "critical", "device": "b", "text": f"b: {READING} 1,000,000,000 is too high"}
    with open_commits(directory / "lake") as commits:
        row = {**alarm, "state": "raised", "reading": READING, "changed_at": now, "since": now}
        commits.write({ALARMS: pa.Table.from_pylist([row], SCHEMA)})
    StatusFile(directory / "run", "alarms").write(AlarmsStatus(alarms_open=1, open_alarms=[{**alarm, "rule": ""}]))
    with pytest.MonkeyPatch.context() as monkeypatch, FakeStack(directory) as fake_stack:
        install_fake_controller(monkeypatch)
        fake_stack.devices = [fake_stack.device(device, silent=device == "c") for device in VALUES]
        fake_stack.write()
        yield fake_stack


@pytest.fixture(scope="module")
def board(stack):
    return create(stack, *PANELS, name=TITLE)


def visit_pages(browser, stack, board, size, theme):
    """Open each page in turn, and yield its name when it is complete."""
    for page, selector in PAGES.items():
        browser.open(f"{stack.url}/{page}&theme={theme}", width=size[0], height=size[1])
        browser.until(f"$('{selector}') !== null")
        yield page
    open_dashboard(browser, stack, f"{board}&theme={theme}" + "&wall" * (size == WALL), size)
    yield "dashboard"


def await_value(browser, promise):
    return browser.ask("Runtime.evaluate", expression=promise, awaitPromise=True, returnByValue=True)["result"]["value"]


def list_clipped_texts(browser):
    frames = "new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))"
    return await_value(browser, f"{frames}.then(findClippedTexts)")


@pytest.mark.parametrize("size", extended_except([PHONE, LAPTOP, WALL], PHONE))
def test_no_text_is_clipped(browser, stack, board, size):
    clipped = {page: list_clipped_texts(browser) for page in visit_pages(browser, stack, board, size, "light")}
    assert {page: texts for page, texts in clipped.items() if texts} == {}
    assert browser.value("[...document.querySelectorAll('.values > li')].filter((li) => !li.hidden).length") == 8
    browser.value("Object.assign($('h1').style, { width: '50px', overflow: 'hidden', whiteSpace: 'nowrap' })")
    assert list_clipped_texts(browser) == [TITLE]


def list_violations(browser):
    browser.value((NODE_MODULES / "axe-core" / "axe.min.js").read_text("utf-8"))
    violations = await_value(browser, "axe.run({ preload: false }).then((result) => result.violations)")
    return [(violation["id"], violation["nodes"][0]["html"][:200]) for violation in violations]


@pytest.mark.parametrize(
    ("size", "theme"),
    [(LAPTOP, "light"), *(pytest.param(size, "dark", marks=pytest.mark.extended) for size in (LAPTOP, PHONE))],
)
def test_pages_and_dialogs_pass_the_checks_of_axe_core(browser, stack, board, size, theme):
    requires("node-modules")
    found = {page: list_violations(browser) for page in visit_pages(browser, stack, board, size, theme)}
    dialogs = [("#steps", "Dates"), ("#viewing", "Download"), ("#viewing", "Share"), ("#controls", "Devices")]
    for within, button in dialogs:
        choose(browser, within, button)
        browser.until("$('dialog')?.open")  # Some dialogs are loaded on demand.
        found[button] = list_violations(browser)
        browser.value("$('dialog').close()")
        browser.until("!$('dialog')")
    click(browser, "#edit")
    browser.until(f"$('#editing') && {IS_DRAWN}")
    click(browser, ".grip")
    found["editor"] = list_violations(browser)
    click(browser, "#add")
    browser.until("$('dialog')?.open")
    found["panel form"] = list_violations(browser)
    assert {page: violations for page, violations in found.items() if violations} == {}, json.dumps(found)


def test_tab_reaches_every_control_and_a_dialog_returns_the_focus(browser, stack, board):
    open_dashboard(browser, stack, board)
    browser.value("window.reached = new Set(); addEventListener('focusin', ({ target }) => reached.add(target))")
    controls = "[...document.querySelectorAll('a, button, select, input')].filter((one) => one.checkVisibility())"
    for _ in range(browser.value(f"{controls}.length") + len(PANELS)):
        press(browser, "Tab")
    assert browser.value(f"{controls}.filter((one) => !reached.has(one)).map((one) => one.outerHTML)") == []
    browser.value("$('#selection').focus()")
    press(browser, "Enter")
    browser.until("document.activeElement.type === 'search'")
    browser.ask("Input.insertText", text="Compressor b")
    browser.until("$('#devices li')?.textContent.startsWith('Compressor')")
    press(browser, "Enter")
    browser.until("document.activeElement.id === 'selection' && location.search.includes('device=')")
