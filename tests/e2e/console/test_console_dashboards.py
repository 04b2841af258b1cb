"""Test the dashboard pages in a real browser: building, arranging, viewing and sharing, and the wall display."""

import json
import time
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console import users
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.pages import ConsolePages
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.tables.aggregate import partials_from
from tests.e2e.console.test_console_nginx import run_console, run_nginx
from tests.e2e.console.test_console_requests import FAILURE, Gate
from tests.e2e.console.test_console_states import click, sign_in, wait_for_text
from tests.support.data.lake_rows import readings, receive_on_time
from tests.support.fakes.fake_stack import FakeStack
from tests.support.pages import blocks_of
from tests.support.ports import free_port
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.browser import Browser, wait_for_download
from tests.support.wait import DEADLINE_S, until

LAPTOP, PHONE, WALL = (1440, 900), (390, 844), (1920, 1080)
MARKUP = "<b>bold</b><img src=x>"
KEY_CODES = {"Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowRight": 39, "ArrowDown": 40, "Delete": 46}
SHIFT = 8
MANUAL = {block.title: block.text for block in blocks_of((ROOT / "docs" / "console.md").read_text("utf-8"))}
IS_DRAWN = "$('#board .content > *') !== null && !$('#board .content:empty') && !$('#board').ariaBusy"


@pytest.fixture
def stack(tmp_path: Path, browser: Browser, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStack]:
    """Serve a lake in which the boiler is within its limits, and the attic is above its limit."""
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.2)
    write_temperatures(tmp_path, "boiler", [60.0, 65.0, 71.5])
    write_temperatures(tmp_path, "attic", [20.0, 30.0, 41.5])
    boiler = {"name": "Boiler", "site": "north", "temperature.unit": "°C", "temperature.low": "50"}
    attic = {"name": MARKUP, "site": "<i>south", "temperature.unit": "<b>", "temperature.high": "35"}
    with open_commits(tmp_path / "lake") as commits:
        update_registry(commits, {"boiler": boiler | {"temperature.high": "90"}, "attic": attic}, datetime.now(UTC))
    with FakeStack(tmp_path) as fake_stack:
        yield fake_stack
        # After a failure, unsaved changes would keep the next test from navigating.
        browser.value("window.confirm = () => true; $('#cancel')?.click()")


def write_temperatures(directory: Path, device: str, values: list[float]) -> None:
    """Write one value per minute, the last of them now."""
    rows = readings(len(values), device=device, names=["temperature"], values=values, seq=time.time_ns())
    times_us = [int((time.time() - 60 * age) * 1e6) for age in reversed(range(len(values)))]
    rows = receive_on_time(rows.set_column(rows.column_names.index("ts"), "ts", pa.array(times_us, rows["ts"].type)))
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})


def call(stack: FakeStack, path: str, body: object = None) -> Any:
    payload = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{stack.url}/api/{path}", payload, {"origin": stack.url})  # noqa: S310 - loopback
    with urllib.request.urlopen(request, timeout=DEADLINE_S) as answer:  # noqa: S310 - loopback
        return json.load(answer)


def create(stack: FakeStack, *panels: dict[str, Any], name: str = "Plant") -> str:
    document = {"version": 1, "name": name, "panels": panels}
    return str(call(stack, "do/save-dashboard", {"dashboard": document})["id"])


def value_panel(title: str, **more: Any) -> dict[str, Any]:
    return {"kind": "value", "title": title, "reading": "temperature", "width": 3, "height": 1, **more}


def open_dashboard(browser: Browser, stack: FakeStack, query: str, size: tuple[int, int] = LAPTOP) -> None:
    browser.open(f"{stack.url}/dashboard.html?id={query}", width=size[0], height=size[1])
    browser.until(IS_DRAWN)
    # Panels fit their content in the frame after the one in which their size has changed.
    browser.value("requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(() => window.isFitted = true)))")
    browser.until("window.isFitted")


def open_editor(browser: Browser, stack: FakeStack, identifier: str, size: tuple[int, int] = LAPTOP) -> None:
    open_dashboard(browser, stack, identifier, size)
    click(browser, "#edit")
    browser.until(f"$('#editing') && {IS_DRAWN}")


def save(browser: Browser, stack: FakeStack) -> Any:
    """Save, and return the stored document."""
    click(browser, "#save")
    browser.until(f"!$('#editing') && {IS_DRAWN}")
    return call(stack, f"dashboard?id={browser.value('new URLSearchParams(location.search).get(`id`)')}")["dashboard"]


def find_button(within: str, text: str) -> str:
    return f"[...document.querySelectorAll('{within} button')].find((item) => item.textContent.startsWith({text!r}))"


def choose(browser: Browser, within: str, text: str) -> None:
    """Wait for the button that starts with `text`, and click it."""
    browser.until(f"{find_button(within, text)} !== undefined")
    browser.value(f"{find_button(within, text)}.click()")


def press(browser: Browser, key: str, modifiers: int = 0) -> None:
    for kind in ("keyDown", "keyUp"):
        browser.ask(
            "Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=KEY_CODES[key], modifiers=modifiers
        )


def find_centre(browser: Browser, element: str) -> dict[str, float]:
    box = browser.value(f"{element}.getBoundingClientRect().toJSON()")
    return {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}


def touch(browser: Browser, *elements: str) -> None:
    """Put a finger on the first element, move it over the others, and lift it."""
    for index, point in enumerate([find_centre(browser, element) for element in elements]):
        browser.ask("Input.dispatchTouchEvent", type="touchMove" if index else "touchStart", touchPoints=[point])
    browser.ask("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])


def list_texts(browser: Browser, selector: str) -> Any:
    return browser.value(f"[...document.querySelectorAll({selector!r})].map((item) => item.textContent)")


def list_layout(document: Any) -> list[tuple[str, int, int]]:
    return [(panel["title"], panel["width"], panel["height"]) for panel in document["panels"]]


def test_dashboard_built_in_the_editor_is_saved_and_updates_live(browser: Browser, stack: FakeStack) -> None:
    browser.open(f"{stack.url}/dashboard.html", width=1440, height=900)
    browser.until("document.activeElement.id === 'name'")
    browser.ask("Input.insertText", text="Boiler house")
    for kind in ("Value", "Chart", "SQL"):
        click(browser, "#add")
        choose(browser, "#panel-form", kind)
        if kind != "SQL":
            choose(browser, ".chips", "temperature")
        else:
            browser.value(f"typeInto('#panel-form textarea', {json.dumps(MANUAL['panel.sql'])})")
            choose(browser, "#panel-form", "Run")
        wait_for_text(browser, ".preview", "peak" if kind == "SQL" else "°C")
        click(browser, "#panel-form .main")
    choose(browser, "#range", "1 h")
    document = save(browser, stack)
    assert (document["name"], document["last_s"]) == ("Boiler house", 3600)
    assert [panel["kind"] for panel in document["panels"]] == ["value", "chart", "sql"]
    assert list_texts(browser, "#board .figure") == ["41.5 <b>", "71.5 °C"]
    assert list_texts(browser, "#board .about > span:not(.age)") == ["above 35", "50 to 90"]
    assert "71.5" in list_texts(browser, "#board td.number")
    write_temperatures(stack.directory, "boiler", [95.5])
    browser.until("document.querySelectorAll('#board .outside').length === 2")
    assert browser.errors == []


@pytest.mark.extended
def test_panels_are_arranged_by_keyboard_and_a_removal_is_undone(browser: Browser, stack: FakeStack) -> None:
    open_editor(browser, stack, create(stack, *map(value_panel, "abc")))
    browser.value("$('.grip').focus()")
    for key, modifiers in (("ArrowLeft", 0), ("ArrowRight", 0), ("ArrowRight", SHIFT), ("ArrowDown", SHIFT)):
        press(browser, key, modifiers)
    assert list_texts(browser, "#arrange [role=status]") == ["a 2 of 3, 4 columns × 2 rows"]  # noqa: RUF001 - as shown
    press(browser, "Delete")
    assert list_texts(browser, "#board h2") == ["b", "c"]
    click(browser, "#undo")
    assert list_layout(save(browser, stack)) == [("b", 3, 1), ("a", 4, 2), ("c", 3, 1)]
    assert browser.errors == []


@pytest.mark.extended
def test_panels_are_arranged_by_touch_on_a_phone(browser: Browser, stack: FakeStack) -> None:
    open_editor(browser, stack, create(stack, *(value_panel(title, device="boiler") for title in "abc")), PHONE)
    touch(browser, "$('[aria-label=a]')")
    browser.until("$('#arrange') !== null")
    touch(browser, find_button("#arrange", "Wider"))
    wait_for_text(browser, "#arrange", "4 columns")
    touch(browser, "$('[aria-label=c] .grip')", "$('[aria-label=b]')", "$('[aria-label=a]')")
    browser.until("$('#board h2').textContent === 'c'")
    assert browser.value("document.documentElement.scrollWidth") == PHONE[0]
    assert list_layout(save(browser, stack)) == [("c", 3, 1), ("a", 4, 1), ("b", 3, 1)]


@pytest.mark.extended
def test_dragging_a_corner_resizes_the_panel(browser: Browser, stack: FakeStack) -> None:
    open_editor(browser, stack, create(stack, *map(value_panel, "ab")))
    first, second = (find_centre(browser, f"$('[aria-label={title}] .corner')") for title in "ab")
    browser.drag(int(first["x"]), int(second["x"]), int(first["y"]))
    assert list_layout(save(browser, stack)) == [("a", 6, 1), ("b", 3, 1)]


@pytest.mark.extended
def test_selection_and_zoom_apply_to_all_panels_and_are_in_the_shared_link(browser: Browser, stack: FakeStack) -> None:
    query = {"kind": "sql", "sql": "SELECT DISTINCT device FROM readings WHERE device IN $devices"}
    open_dashboard(
        browser, stack, create(stack, {"kind": "chart", "readings": ["temperature"]}, value_panel(""), query)
    )
    click(browser, "#selection")
    choose(browser, "#devices", "north")
    wait_for_text(browser, "#selection", "Site north")
    # Each panel loads on its own.
    names = ".legend .line-key bdi, .about a, .panel td"
    until(lambda: list_texts(browser, names) == ["Boiler", "Boiler", "boiler"], what="all panels to show the site")
    centre = find_centre(browser, "$('.u-over')")
    browser.drag(int(centre["x"]) - 100, int(centre["x"]), int(centre["y"]))
    wait_for_text(browser, "[data-kind=chart]", "No values in this time range")
    click(browser, "#share")
    browser.until("$('#sharing input') !== null")
    link = browser.value("$('#sharing input').value")
    browser.value("$('#sharing').close()")
    click(browser, "#back")
    wait_for_text(browser, ".legend", "Boiler")
    browser.open(link, width=1440, height=900)
    wait_for_text(browser, "[data-kind=chart]", "No values in this time range")
    until(lambda: list_texts(browser, ".about a") == ["Boiler"], what="the value panel to show the site")


@pytest.mark.extended
def test_selectors_are_typed_for_the_dashboard_and_for_a_panel_and_are_saved(
    browser: Browser, stack: FakeStack
) -> None:
    open_editor(browser, stack, create(stack, value_panel("a")))
    click(browser, "#selection")
    browser.until("document.activeElement.type === 'search'")
    browser.value("typeInto('#devices input', 'colour=red')")
    wait_for_text(browser, "#devices", "devices have no 'colour'")
    browser.value("typeInto('#devices input', 'a*')")
    choose(browser, "#devices", "a*1 device")
    click(browser, "#add")
    choose(browser, "#panel-form", "Value")
    choose(browser, ".chips", "temperature")
    choose(browser, "#panel-form", "Devices")
    choose(browser, "#devices", "north")
    click(browser, "#panel-form .main")
    document = save(browser, stack)
    assert [item.get("devices") for item in (document, *document["panels"])] == ["a*", None, "site=north"]
    assert list_texts(browser, ".about a") == [MARKUP, "Boiler"]

    click(browser, "#edit")
    browser.until("$('#editing') !== null")
    click(browser, "#selection")
    choose(browser, "#devices", "All devices")
    assert "devices" not in save(browser, stack)
    assert browser.errors == []


@pytest.mark.extended
def test_save_after_another_editor_keeps_both_versions(browser: Browser, stack: FakeStack) -> None:
    identifier = create(stack, value_panel("mine"))
    open_editor(browser, stack, identifier)
    theirs = {"version": 1, "name": "Theirs"}
    call(stack, "do/save-dashboard", {"id": identifier, "revision": 1, "dashboard": theirs})
    click(browser, "#save")
    choose(browser, "#refused", "Save as a copy")
    browser.until(f"!$('#editing') && !location.search.includes('{identifier}') && {IS_DRAWN}")
    listed = call(stack, "dashboards")["dashboards"]
    assert [(item["name"], item["panels"]) for item in listed] == [("Plant (copy)", 1), ("Theirs", 0)]


def test_edit_after_a_save_whose_answer_was_lost_is_saved(browser: Browser, stack: FakeStack) -> None:
    open_editor(browser, stack, create(stack, value_panel("a")))
    browser.value("""{
        const send = fetch;
        window.fetch = async (url, options) => {
            const response = await send(url, options);
            if (url.includes('save-dashboard')) {
                window.fetch = send;
                throw new TypeError('lost');
            }
            return response;
        };
    }""")
    click(browser, "#save")
    wait_for_text(browser, "#refused", "may not have been saved")
    browser.value("typeInto('#name', 'Boilers')")
    assert save(browser, stack)["name"] == "Boilers"


@pytest.mark.extended
def test_list_imports_an_exported_file_duplicates_and_deletes(
    browser: Browser, stack: FakeStack, tmp_path: Path
) -> None:
    create(stack, value_panel("a"), name=MARKUP)
    browser.open(f"{stack.url}/dashboards.html", width=1440, height=900)
    choose(browser, ".boards", "Duplicate")
    wait_for_text(browser, ".boards", f"{MARKUP} (copy)")
    exported = call(stack, browser.value("$('.boards [download]').getAttribute('href')").removeprefix("api/"))
    choose(browser, ".boards", "Delete")
    click(browser, "#confirm .main")
    browser.until("document.querySelectorAll('.boards li').length === 1")
    assert list_texts(browser, ".boards h2") == [f"{MARKUP} (copy)"]
    chooser = browser.ask("Runtime.evaluate", expression="$('#file')")["result"]["objectId"]
    files = [("a;b", "It is not JSON"), ('{"version": 99}', "upgrade Edgewater"), (json.dumps(exported), "71.5")]
    for number, (content, expected) in enumerate(files):
        (tmp_path / f"{number}.json").write_text(content)
        browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(tmp_path / f"{number}.json")])
        wait_for_text(browser, "main", expected)
    assert list_texts(browser, "h1") == [MARKUP]


def test_viewer_can_look_but_gets_no_controls_that_change_anything(browser: Browser, stack: FakeStack) -> None:
    create(stack, value_panel("a"))
    users.set_password(stack.directory, "anna", "three plain words", "look")
    stack.console.app.access = Authenticator(users.ConsoleUsers(stack.directory))
    sign_in(browser, f"{stack.url}/dashboards.html")
    wait_for_text(browser, ".boards", "Plant")
    assert browser.value("$('main').innerText.match(/New dashboard|Import|Duplicate|Delete/)") is None
    click(browser, ".boards h2 a")
    wait_for_text(browser, "#board", "71.5")
    wait_for_text(browser, ".who", "anna")
    assert browser.value("$('#viewing').innerText.split('\\n')") == ["Wall display", "Download", "Share"]


def test_text_stays_text_and_a_failing_panel_leaves_the_others_on_every_screen(
    browser: Browser, stack: FakeStack
) -> None:
    now = datetime.now(UTC)
    alarm = {"alarm": 1, "changed_at": now, "since": now, "state": "raised", "text": MARKUP, "confirmed_by": MARKUP}
    with open_commits(stack.directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([alarm], SCHEMA)})
    panels = [
        value_panel(MARKUP + "x" * 70),
        {"kind": "chart", "readings": ["temperature", MARKUP]},
        {"kind": "sql", "sql": f"SELECT '{MARKUP}' AS \"{MARKUP}\", 2 / 3 AS share, repeat('x', 300) AS long"},
        {"kind": "sql", "sql": f'SELECT "{MARKUP}" FROM readings'},
        {"kind": "alarms"},
    ]
    identifier = create(stack, *panels, name=MARKUP + "x" * 70)
    for size, suffix in ((PHONE, ""), (LAPTOP, "&theme=dark"), (WALL, "&wall")):
        open_dashboard(browser, stack, identifier + suffix, size)
        assert [MARKUP in text for text in list_texts(browser, ".panel .content")] == [True] * 5
        assert list_texts(browser, "td.number") == ["0.6667"]
        assert browser.value("$('main b, main i, main img')") is None
        assert browser.value("document.documentElement.scrollWidth") <= size[0]
        assert browser.errors == []


def test_wall_display_fills_the_screen_follows_edits_and_says_when_it_is_stale(
    browser: Browser, stack: FakeStack
) -> None:
    identifier = create(stack, value_panel("a"), {"kind": "sql", "sql": "FROM range(500)"})
    open_dashboard(browser, stack, f"{identifier}&wall", WALL)
    assert browser.value("[...document.querySelectorAll('nav')].some((item) => item.checkVisibility())") is False
    assert browser.value("document.documentElement.scrollHeight") == WALL[1]
    shown_rows = browser.value("document.querySelectorAll('tbody tr:not([hidden])').length")
    assert 10 < shown_rows < 100
    assert list_texts(browser, "[data-kind=table] .notes") == [f"{500 - shown_rows} more not shown."]
    edited = {"version": 1, "name": "Plant", "panels": [value_panel("b", device="boiler")]}
    call(stack, "do/save-dashboard", {"id": identifier, "revision": 1, "dashboard": edited})
    browser.until("$('#board h2').textContent === 'b'")
    wait_for_text(browser, "#freshness", "Live")
    assert list_texts(browser, "#stale") == [""]
    stack.end()
    browser.value("{ const real = Date.now; Date.now = () => real() + 3600e3; }")
    wait_for_text(browser, "#stale", "Not updated since")
    assert list_texts(browser, "#freshness, .figure") == ["Not live", "71.5 °C"]
    press(browser, "Escape")
    browser.until("$('.side').checkVisibility()")


def list_editor_files(browser: Browser) -> list[str]:
    urls = browser.value("performance.getEntriesByType('resource').map((entry) => entry.name)")
    return sorted(url.rpartition("/")[2] for url in urls if "editor" in url)


@pytest.mark.extended
def test_scripts_and_styles_of_the_editor_are_loaded_only_for_editing(browser: Browser, stack: FakeStack) -> None:
    open_dashboard(browser, stack, create(stack, value_panel("a")))
    assert list_editor_files(browser) == []

    click(browser, "#edit")
    browser.until("$('.grip') !== null")
    assert list_editor_files(browser) == ["dashboard_editor.css", "editor.js"]
    assert browser.value("getComputedStyle($('.grip')).cursor") == "grab"
    assert browser.errors == []


@pytest.mark.extended
@pytest.mark.parametrize("missing", ["pages/dashboard/panel_form.js", "styles/dashboard_editor.css"])
def test_editor_that_cannot_be_loaded_is_reported_and_the_dashboard_stays(
    browser: Browser, stack: FakeStack, monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    identifier = create(stack, value_panel("a"))
    find_file = ConsolePages.find_file
    with monkeypatch.context() as patch:
        patch.setattr(
            ConsolePages, "find_file", lambda pages, path: None if missing in path else find_file(pages, path)
        )
        browser.open(f"{stack.url}/dashboard.html", width=1440, height=900)
        wait_for_text(browser, "#no-editor", "The editor could not be loaded.")

        open_dashboard(browser, stack, f"{identifier}&device=boiler")
        click(browser, "#edit")
        wait_for_text(browser, "#no-editor", "The editor could not be loaded.")
        assert "71.5" in browser.value("$('#board').innerText")
        assert "device=boiler" in browser.value("location.search")

    click(browser, "#no-editor button")
    browser.until(f"!$('#no-editor') && {IS_DRAWN}")
    click(browser, "#edit")
    browser.until("$('.grip') !== null")


@pytest.mark.extended
def test_failed_requests_are_shown_and_a_failed_save_keeps_the_changes(browser: Browser, stack: FakeStack) -> None:
    identifier = create(stack, *map(value_panel, "ab"))
    stack.console.app.access = gate = Gate()
    for page in ("dashboards.html", f"dashboard.html?id={identifier}"):
        gate.held = gate.failing = ("/api/dashboard",)
        browser.open(f"{stack.url}/{page}", width=1440, height=900)
        wait_for_text(browser, ".loading", "oading")
        gate.held = ()
        wait_for_text(browser, "main", FAILURE)
    gate.failing = ("/api/do/",)
    browser.until(IS_DRAWN)
    click(browser, "#edit")
    browser.until("$('.grip') !== null")
    browser.value("$('.grip').focus()")
    press(browser, "Delete")
    click(browser, "#save")
    wait_for_text(browser, "#refused", f"Not saved. {FAILURE}")
    gate.failing = ()
    assert list_layout(save(browser, stack)) == [("b", 3, 1)]


@pytest.mark.extended
def test_discarding_changes_to_a_deleted_dashboard_leaves_only_a_way_back(browser: Browser, stack: FakeStack) -> None:
    identifier = create(stack, value_panel("a"))
    open_editor(browser, stack, identifier)
    call(stack, "do/delete-dashboard", {"id": identifier, "revision": 1})
    click(browser, "#save")
    choose(browser, "#refused", "Discard")
    wait_for_text(browser, "#message", "Show all dashboards")
    assert (
        browser.value("[...document.querySelectorAll('main button')].some((item) => item.checkVisibility())") is False
    )


@pytest.mark.extended
def test_wall_display_resumes_after_a_restart_of_the_console(browser: Browser, stack: FakeStack) -> None:
    identifier = create(stack, value_panel("a", device="boiler"))
    with run_console(stack.directory) as port:
        browser.open(f"http://127.0.0.1:{port}/dashboard.html?id={identifier}&wall", width=WALL[0], height=WALL[1])
        wait_for_text(browser, "#board", "71.5")
    write_temperatures(stack.directory, "boiler", [80.5])
    with run_console(stack.directory, "--port", port):
        wait_for_text(browser, "#board", "80.5")
        wait_for_text(browser, "#freshness", "Live")


@pytest.mark.extended
def test_first_dashboard_is_built_and_shared_below_a_sub_path_and_a_restart_keeps_the_session(
    browser: Browser, tmp_path: Path
) -> None:
    requires("nginx")
    lake.open(tmp_path / "lake", create=True).close()
    users.set_password(tmp_path, "anna", "three plain words")
    port, inner = free_port(), str(free_port())
    url = f"https://127.0.0.1:{port}/edgewater/"
    options = "--port", inner, "--url", url, "--trusted-proxies", "127.0.0.1"
    browser.ask("Security.setIgnoreCertificateErrors", ignore=True)
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path / "downloads"))
    with run_nginx(tmp_path / "nginx", port, inner):
        with run_console(tmp_path, *options):
            sign_in(browser, f"{url}dashboards.html")
            wait_for_text(browser, "#list", "No dashboards yet")
            click(browser, "#create a")
            browser.until("document.activeElement.id === 'name'")
            click(browser, "#add")
            choose(browser, "#panel-form", "Alarms")
            click(browser, "#panel-form .main")
            click(browser, "#save")
            wait_for_text(browser, "#refused", "Give the dashboard a name")
            browser.ask("Input.insertText", text="Night shift")
            click(browser, "#save")
            click(browser, "#share")
            click(browser, "#sharing [download]")
            exported = wait_for_download(tmp_path / "downloads", "*.json")
            assert json.loads(exported.read_text())["name"] == "Night shift"
            link = browser.value("document.querySelectorAll('#sharing input')[1].value")
            browser.open(link, width=WALL[0], height=WALL[1])
            wait_for_text(browser, ".wall #board", "Alarms are not being checked")
            assert browser.errors == []
        with run_console(tmp_path, *options):
            browser.open(link, width=WALL[0], height=WALL[1])
            wait_for_text(browser, ".wall #board", "Alarms are not being checked")
            users.set_password(tmp_path, "anna", "three other words")
            browser.until("location.pathname === '/edgewater/signin.html'")
