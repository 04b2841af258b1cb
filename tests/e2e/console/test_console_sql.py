"""Test the SQL page in a real browser: its editor, its history, a panel's parameters, its cells and its charts."""

import json
import time
from urllib.parse import urlencode

import pytest

from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.users import ConsoleUsers, set_password
from tests.e2e.console.plant import write_points
from tests.e2e.console.test_console_dashboards import LAPTOP, MARKUP, PHONE, choose, list_texts
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download

EDITOR = "ace.edit('editor')"
KEY_CODES = {"Tab": 9, "Enter": 13, "Escape": 27, "a": 65, "z": 90}
CTRL = 2
PASSWORD = "plum kettle north"  # noqa: S105 - for this test
HAS_COMPLETIONS = "$('.ace_autocomplete .ace_line')?.checkVisibility()"


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sql")
    for name in ("Temperatur [°C]", "Zählerstand", MARKUP):
        write_points(directory, "oven", name, [(time.time() - 60, 1)])
    write_points(directory, "pump", "flow", [(time.time() - hours * 3600, hours) for hours in (0.1, 5, 50)])
    with FakeStack(directory) as stack:
        yield stack


@pytest.fixture
def stack(served, browser):
    yield served
    browser.value("localStorage.clear()")


def wait_for_editor(browser):
    browser.until("$('#editor .ace_line') !== null && $('#tables li') !== null")


def open_sql(browser, stack, size=LAPTOP, **params):
    browser.open(f"{stack.url}/ask.html?{urlencode(params)}", width=size[0], height=size[1])
    wait_for_editor(browser)


def run_link(browser, stack, sql, size=LAPTOP, **params):
    open_sql(browser, stack, size, sql=sql, **params)
    click(browser, "#ask .main")
    browser.until("$('#answer :is(h2, .notice)') !== null")


def reload(browser):
    browser.value("window.isOld = true; location.reload()")
    browser.until("!window.isOld")
    wait_for_editor(browser)


def press(browser, key, modifiers=0):
    text = "\r" if key == "Enter" and not modifiers else ""
    for kind in ("keyDown", "keyUp"):
        event = {"key": key, "windowsVirtualKeyCode": KEY_CODES[key], "modifiers": modifiers, "text": text}
        browser.ask("Input.dispatchKeyEvent", type=kind, **event)


def type_query(browser, text):
    """Type over the editor's text, one character at a time."""
    browser.value(f"{EDITOR}.focus()")
    press(browser, "a", CTRL)
    for character in text:
        browser.ask("Input.insertText", text=character)
        if character == " ":
            # Ace closes one word's completions in a timer, and opens none for a word that is typed before that.
            browser.until(f"!{EDITOR}.completer.activated")
    wait_for_query(browser, text)


def wait_for_query(browser, text):
    browser.until(f"{EDITOR}.getValue() === {json.dumps(text)}")


def test_editor_highlights_and_completes_without_breaking_the_policy(browser, stack):
    open_sql(browser, stack)
    assert browser.value("getComputedStyle($('#editor .ace_keyword')).color !== getComputedStyle($('h1')).color")

    for typed, completed in (('"Tempe', '"Temperatur [°C]"'), ("Zäh", '"Zählerstand"'), ("bold", f'"{MARKUP}"')):
        type_query(browser, f"SELECT {typed}")
        browser.until(f"{HAS_COMPLETIONS} && {EDITOR}.completer.completions.filterText === {json.dumps(typed)}")
        assert browser.value("$('.ace_editor :is(b, img)')") is None
        press(browser, "Tab")
        wait_for_query(browser, f"SELECT {completed}")

    for start, typed, completed in (
        ("SELECT", "av", "avg"),
        ("SELECT ts,", "dev", "device"),
        ("FROM", "resa", "resample"),
    ):
        type_query(browser, f"{start} {typed}")
        browser.until(f"{HAS_COMPLETIONS} && {EDITOR}.completer.completions.filterText === '{typed}'")
        press(browser, "Tab")
        wait_for_query(browser, f"{start} {completed}")

    type_query(browser, "FROM read")
    browser.until(HAS_COMPLETIONS)
    press(browser, "Enter")
    wait_for_query(browser, "FROM read\n")

    press(browser, "Escape")
    press(browser, "Tab")
    browser.until("document.activeElement.textContent === 'Run'")
    assert browser.errors == []


def test_typed_query_survives_an_example_and_a_reload_and_only_a_foreign_link_waits(browser, stack):
    run_link(browser, stack, "SELECT 41 + 1")
    reload(browser)
    wait_for_text(browser, "#answer td", "42")

    type_query(browser, "SELECT 7 * 7")
    browser.value("document.activeElement.blur()")
    choose(browser, ".tabs", "Summary")
    browser.until(f"{EDITOR}.getValue().includes('lowest')")
    press(browser, "z", CTRL)
    wait_for_query(browser, "SELECT 7 * 7")
    reload(browser)
    wait_for_query(browser, "SELECT 7 * 7")
    wait_for_text(browser, "#answer", "you were writing")

    # Looking at a link's query does not make it one's own.
    open_sql(browser, stack, sql="SELECT 13")
    reload(browser)
    wait_for_text(browser, "#answer", "came from a link")
    choose(browser, "#ask", "History")
    choose(browser, "#history", "SELECT 7 * 7")
    wait_for_text(browser, "#answer td", "49")


def sign_in(browser, name):
    browser.until("$('#in') !== null")
    browser.value(f"$('[name=name]').value = '{name}'; $('[name=password]').value = '{PASSWORD}'")
    browser.value("$('#in').requestSubmit()")
    wait_for_editor(browser)


def test_queries_outlast_a_session_but_not_signing_out_and_other_users_do_not_get_them(
    browser, stack, tmp_path, monkeypatch
):
    for name in ("anna", "ben"):
        set_password(tmp_path, name, PASSWORD, "look")
    monkeypatch.setattr(stack.console.app, "access", Authenticator(ConsoleUsers(tmp_path)))
    browser.open(f"{stack.url}/ask.html", width=LAPTOP[0], height=LAPTOP[1])
    sign_in(browser, "anna")
    type_query(browser, "SELECT 11")
    press(browser, "Enter", CTRL)
    browser.until("$('#answer td')?.textContent === '11'")
    type_query(browser, "SELECT 12")

    for name, has_draft in (("ben", False), ("anna", True)):
        browser.ask("Network.clearBrowserCookies")
        sign_in(browser, name)
        assert (browser.value(f"{EDITOR}.getValue()") == "SELECT 12") == has_draft

    assert browser.value("localStorage.length") == 2
    click(browser, ".side .sign-out")
    browser.until("$('#in') !== null")
    assert browser.value("localStorage.length") == 0


def save_panel(browser, dashboard, view=None):
    choose(browser, "#answer", "Save as a panel")
    browser.until("$('#save-panel [name=name]') !== null")
    browser.value(f"typeInto('#save-panel [name=name]', '{dashboard}')")
    if view:
        choose(browser, "#save-panel", view)
    click(browser, "#save-panel .main")


def test_query_with_parameters_follows_the_pickers_into_its_download_and_becomes_a_panel(browser, stack, tmp_path):
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    run_link(browser, stack, "SELECT count(*) FROM readings WHERE ts >= $from AND ts < $to AND device IN $devices")
    wait_for_text(browser, "#answer td", "5")
    choose(browser, "#range", "1 week")
    wait_for_text(browser, "#answer td", "6")
    click(browser, "#selection")
    browser.until("$('#devices input') !== null")
    browser.value("typeInto('#devices input', 'pu*')")
    choose(browser, "#devices", "pu*")
    wait_for_text(browser, "#answer td", "3")

    choose(browser, "#answer", "CSV")
    assert wait_for_download(tmp_path, "result.csv").read_text("utf-8-sig").split()[1] == "3"
    browser.value(f"void {EDITOR}.setValue({EDITOR}.getValue().replace('count(*)', '100 + count(*)'))")
    save_panel(browser, "Counts")
    wait_for_text(browser, "#board td", "103")

    # The dashboard itself has the range and the devices, not only its link.
    browser.open(browser.value("location.href.split('&')[0]"), width=LAPTOP[0], height=LAPTOP[1])
    wait_for_text(browser, "#board td", "103")


def test_unix_time_without_a_zone_gets_a_warning_outside_utc(browser, stack, monkeypatch):
    monkeypatch.setattr(stack.console, "timezone", "Europe/Berlin")
    run_link(browser, stack, "SELECT epoch_ms(5)")
    wait_for_text(browser, "#answer .notice", "write to_timestamp")


@pytest.mark.extended
def test_cells_are_exact_distinct_and_short_and_a_commented_query_is_sorted(browser, stack):
    cells = "123456789.125::DOUBLE, NULL, '', TIMESTAMP '2026-12-01 09:00:00.123456'"
    run_link(browser, stack, f"SELECT range, {cells} FROM range(3); -- it's fine", PHONE)
    for order in ("ascending", "descending"):
        click(browser, "#answer th button")
        browser.until(f"$('#answer th').ariaSort === '{order}'")
    assert list_texts(browser, "#answer tr:first-child td") == ["2", "123456789.125", "NULL", "", "2026-12-01 09:00:00"]


def test_meters_get_a_line_each_and_categories_get_bars(browser, stack):
    rows = "FROM (SELECT to_timestamp(60 * range) AS ts, 7 + range % 2 AS meter_number, range AS value FROM range(8))"
    run_link(browser, stack, rows, chart="")
    browser.until("$('#answer canvas') !== null")
    assert list_texts(browser, "#answer h3") == ["value"]
    assert list_texts(browser, "#answer .legend li") == ["meter_number 7", "meter_number 8"]
    choose(browser, "#answer .legend", "meter_number 8")
    wait_for_text(browser, "#answer .hidden-line", "meter_number 7")

    run_link(browser, stack, f"SELECT 'a', meter_number, sum(value) {rows} GROUP BY ALL ORDER BY ALL", chart="")
    assert list_texts(browser, "#answer .bars li > bdi") == ["a 7", "a 8"]
    assert list_texts(browser, "#answer .bars .digits") == ["12", "16"]

    run_link(browser, stack, f"SELECT year(ts), month(ts) AS month, sum(value) {rows} GROUP BY ALL", chart="")
    assert list_texts(browser, "#answer .bars li > bdi") == ["1970 1"]
    save_panel(browser, "Months", "Chart")
    wait_for_text(browser, "#board .bars li > bdi", "1970 1")
    assert list_texts(browser, "#board .bars .digits") == ["28"]


def test_carets_of_an_error_are_below_the_mistake_and_in_view_on_a_phone(browser, stack):
    run_link(browser, stack, "SELECT ts, device, name, value, value + 1, vaule FROM readings", PHONE)
    word, carets, box = browser.value("""(() => {
        const box = $('#answer .excerpt'), word = new Range(), start = box.firstChild.data.indexOf('vaule');
        word.setStart(box.firstChild, start);
        word.setEnd(box.firstChild, start + 5);
        return [word, box.lastChild, box].map((item) => item.getBoundingClientRect().toJSON());
    })()""")
    assert carets["left"] == pytest.approx(word["left"], abs=1)
    assert 0 < carets["top"] - word["top"] < 2 * word["height"]
    assert box["left"] <= carets["left"] < carets["right"] <= box["right"] <= PHONE[0]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("zone", "times", "label"),
    [
        ("America/Chicago", "DATE '2026-12-01' + range::INT", "1 Dec"),
        ("Europe/Berlin", "TIMESTAMP '2026-07-01 09:00' + to_minutes(10 * range)", "09:00"),
    ],
)
def test_time_without_a_zone_is_drawn_as_written_in_the_zone_of_the_browser(browser, stack, zone, times, label):
    browser.ask("Emulation.setTimezoneOverride", timezoneId=zone)
    try:
        run_link(browser, stack, f"SELECT {times}, range FROM range(4)", chart="")
        browser.until(f"$('#answer canvas')?.labels?.[0]?.text === '{label}'")
    finally:
        browser.ask("Emulation.setTimezoneOverride", timezoneId="")


@pytest.mark.extended
def test_misspelt_table_gets_a_hint_with_the_views(browser, stack):
    run_link(browser, stack, "FROM wdie")
    (error,) = list_texts(browser, "#answer .notice")
    assert ("did you mean wide?" in error, "latest" in error, "_partials" in error) == (True, True, False)
