"""Test the console's pages in each state of a stack, at desktop and phone sizes, in a real browser."""

import time
from dataclasses import asdict
from pathlib import Path
from urllib.parse import quote

import numpy as np
import pyarrow as pa
import pytest
from msgspec.structs import replace

import lake
from edgewater import Job
from edgewater.errors import RejectError, RetryError
from edgewater.settings.unmatched_names import UnmatchedName
from edgewater.system.clock import SystemClock
from edgewater_server.console import users
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.device_data.device_list import DeviceListCache
from edgewater_server.fleet.controller.api_types import RolloutStatus
from edgewater_server.status import reader
from edgewater_server.status.disk_space import DiskSpace
from lake.commits import open_commits
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.support.fakes.fake_controller import install_fake_controller
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import Browser

DESK, PHONE = (1440, 900), (390, 844)
UGLY = [
    "x" * 100, "\u200b", "  ", "\u202egnp.exe", "<b>bold</b><script>alert(1)</script>", "مضخة الطابق السفلي", "=1+1",
    "'; DROP TABLE readings; --", "../../etc/passwd", "%00&amp;", "constructor", "__proto__",
]  # fmt: skip


def shown(browser: Browser, url: str, selector: str, words: str, size: tuple[int, int], theme: str = "light") -> None:
    """Assert that the page shows `words` without scrolling, and has no overflow, injected markup or script errors."""
    width, height = size
    browser.open(f"{url}{'&' if '?' in url else '?'}theme={theme}", width=width, height=height)
    browser.until(f"document.querySelector({selector!r})?.textContent.includes({words!r})")
    assert browser.value(f"document.querySelector({selector!r}).getBoundingClientRect().top") < height - 100
    assert browser.value("document.documentElement.scrollWidth") <= width
    assert browser.value("findClippedTexts()") == []
    assert browser.value("document.querySelector('main b, main script')") is None
    assert browser.errors == []


@pytest.mark.extended
def test_pages_show_the_next_step_when_no_device_has_sent_anything(browser: Browser, tmp_path: Path) -> None:
    lake.open(tmp_path / "lake", create=True).close()
    with FakeStack(tmp_path) as stack:
        for size, theme in ((DESK, "dark"), (PHONE, "light")):
            shown(browser, f"{stack.url}/", "#start", "edgewater agent run boiler.py --device cellar", size, theme)
            for page, selector in (("devices", "#start"), ("charts", "#lines"), ("ask", "#answer")):
                shown(browser, f"{stack.url}/{page}.html", selector, "No device has sent anything yet", size, theme)


@pytest.mark.extended
def test_empty_overview_lists_unread_topics_which_become_a_note_with_the_first_device(
    browser: Browser, tmp_path: Path
) -> None:
    entry = {"sender": "oak at 192.168.1.20", "mapping": "", "broker": "mqtt://127.0.0.1:1883"}
    with FakeStack(tmp_path) as stack:
        stack.unread_topics = [entry | {"topic": topic} for topic in ("oak/climate", UGLY[4], UGLY[0] * 2)]
        stack.write()
        shown(browser, f"{stack.url}/", "#unread-topics", "mapping learn --mqtt mqtt://127.0.0.1:1883", PHONE)
        shown(browser, f"{stack.url}/", "#unread-topics", "oak/climateSent by oak at 192.168.1.20", DESK)
        assert browser.value("$('#well').textContent") == "Messages arrive, but no mapping stores them"
        assert browser.value("$('#notes')") is None

        stack.devices = [stack.device("cellar")]
        browser.until("$('#notes')?.textContent.includes('oak/climate') && $('#well').textContent === 'All is well'")
        assert browser.value("$('#unread-topics')") is None


@pytest.mark.extended
def test_overview_shows_a_warning_until_it_clears(browser: Browser, tmp_path: Path) -> None:
    warning = UnmatchedName("alarm 'too hot'", "reading", UGLY[4] + UGLY[0], "no device has sent yet", "temperature")
    with FakeStack(tmp_path) as stack:
        stack.devices, stack.warnings = [stack.device("cellar")], [asdict(warning)]
        stack.write()
        for size in (PHONE, DESK):
            shown(browser, f"{stack.url}/", "#warnings", str(warning), size)
            assert browser.value("document.querySelector('#well').textContent") == "1 warning"
        stack.warnings = []
        browser.until("document.querySelector('#well').textContent === 'All is well'")
        assert browser.value("$('#warnings')") is None


def test_overview_reports_health_a_silent_device_a_full_disk_and_a_lost_connection(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with FakeStack(tmp_path) as stack:
        stack.devices = [stack.device("cellar"), stack.device("attic")]
        stack.write()
        for size, theme in ((PHONE, "dark"), (DESK, "light")):
            shown(browser, f"{stack.url}/", "#well", "All is well", size, theme)
        stack.devices[1] = stack.device("attic", silent=True)
        browser.until("document.querySelector('#well').textContent === '1 problem needs attention'")
        assert browser.value("document.querySelector('#needs a').textContent") == "device attic is silent"
        stack.writes = False
        monkeypatch.setattr(reader, "measure_disks", lambda directory, **_: (DiskSpace(str(directory), 0, 10**9),))
        browser.until("document.querySelector('#needs h3').textContent.includes('is full (0 bytes free)')")
        shown(browser, f"{stack.url}/", "#needs", "free some space", PHONE)
        stack.end()
        browser.until("document.querySelector('#away')?.textContent.startsWith('No connection since ')")
        assert browser.value("document.querySelector('#well').textContent") == "Status unknown"
        browser.open("about:blank", width=390, height=844)  # else it goes on asking during the next test


@pytest.mark.extended
def test_devices_page_says_that_an_old_list_is_not_live_until_it_is_rebuilt(browser, tmp_path, monkeypatch):
    _many(tmp_path, ["cellar"])
    search = DeviceListCache.search
    with FakeStack(tmp_path) as stack:
        with monkeypatch.context() as patch:
            patch.setattr(DeviceListCache, "search", lambda *arguments: search(*arguments) | {"age_s": 720.0})
            shown(browser, f"{stack.url}/devices.html", "#list", "This list is not live. It is 12 min old", DESK)
        browser.until("!document.querySelector('#main').textContent.includes('not live')")
        browser.open("about:blank", width=390, height=844)  # The page would keep polling during the next test.


@pytest.mark.extended
def test_jobs_page_shows_the_plan_lag_and_problem_of_each_table_as_text(browser: Browser, tmp_path: Path) -> None:
    _many(tmp_path, ["cellar"])
    job = Job("plant")
    job.sql("copied", "SELECT ts, device FROM readings")
    job.sql(
        "means",
        "SELECT device, time_bucket(INTERVAL '15 min', ts) AS start, avg(value) AS mean FROM readings GROUP BY ALL",
        stored=True,
    )
    job.sql("peaks", "SELECT device, max(value) AS peak FROM readings GROUP BY ALL", stored=True)
    job.sql("numbers", "SELECT ts, name::INTEGER AS number FROM readings", stored=True)
    job.sql("opened", "SELECT ts, device FROM doors", stored=True)
    with open_commits(tmp_path / "lake") as commits:
        register_job(commits, job)
        engine = SqlEngine(commits, SystemClock())
        while engine.step():
            pass
    with FakeStack(tmp_path) as stack:
        for size in (PHONE, DESK):
            shown(browser, f"{stack.url}/jobs.html", "#problems", "'<b>temperature</b>'", size)
        assert browser.value("document.querySelector('#title').textContent") == "1 job is failing"
        rows = browser.value("[...document.querySelector('#tables tbody').rows].map((r) => r.innerText.split('\\t'))")
    assert [(row[0], row[2], row[3].split(":")[0], row[5]) for row in rows] == [
        ("copied", "view", "on every read", "runs only when read"),
        ("means", "stored", "incremental by device and start; reads 15 min", "up to date"),
        ("numbers", "stored", "incremental by ts", "failing"),
        ("opened", "stored", "incremental by device and ts", "waiting for doors"),
        ("peaks", "stored", "FULL REFRESH", "up to date"),
    ]


@pytest.mark.extended
def test_import_page_shows_a_read_only_user_the_command_instead_of_the_upload_button(
    browser: Browser, tmp_path: Path
) -> None:
    users.set_password(tmp_path, "anna", "three plain words", "look")
    with FakeStack(tmp_path) as stack:
        stack.console.app.access = Authenticator(users.ConsoleUsers(tmp_path))
        sign_in(browser, f"{stack.url}/import.html")
        browser.until("document.querySelector('#choose code')?.textContent.startsWith('edgewater import FILE')")
        assert browser.value("document.querySelector('#file')") is None
        browser.until("document.querySelector('.who').textContent === 'Signed in as anna'")


def click(browser: Browser, selector: str) -> None:
    """Wait for an element and click it."""
    browser.until(f"document.querySelector({selector!r}) !== null")
    browser.value(f"document.querySelector({selector!r}).click()")


def wait_for_text(browser: Browser, selector: str, text: str) -> None:
    """Wait until an element displays `text`."""
    browser.until(f"document.querySelector({selector!r})?.innerText.includes({text!r})")


@pytest.mark.extended
def test_deployments_page_shows_the_next_step_without_a_controller_or_a_deployment(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with FakeStack(tmp_path) as stack:
        shown(browser, f"{stack.url}/deployments.html", "#start", "edgewater up --host 0.0.0.0", PHONE)
        (tmp_path / "identities" / "console").mkdir(parents=True)
        wait_for_text(browser, "#title", "The controller is not running")
        install_fake_controller(monkeypatch).list_deployments.return_value = []
        wait_for_text(browser, "#start", "edgewater deploy boiler.py --to all")
        wait_for_text(browser, "#start", "edgewater enroll --ca ")
        assert "edgewater up" not in browser.value("$('#start').innerText")


@pytest.mark.extended
def test_deployments_page_and_device_page_show_states_and_text_from_devices_as_text(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = UGLY[4] + UGLY[0]
    install_fake_controller(monkeypatch, error)
    _many(tmp_path, ["pump-1"])
    with FakeStack(tmp_path) as stack:
        for size in (PHONE, DESK):
            shown(browser, f"{stack.url}/deployments.html", "#title", "2 deployments need attention", size)
            browser.value("document.querySelectorAll('main details').forEach((details) => { details.open = true; })")
            browser.until(f"document.querySelector('[aria-label=meter]').innerText.split({error!r}).length === 4")
            wait_for_text(browser, "[aria-label=weather]", "Showing 100 of 151")
            for text in ("Rolling out revision 4, stage 2 of 3", "18 waiting", "offline for 23 days", "3 in 190 calls"):
                wait_for_text(browser, "[aria-label=boiler]", text)
            assert browser.value("document.querySelector('[aria-label=meter] [aria-label^=Before]')") is None
            assert browser.value("findClippedTexts()") == []
            assert browser.value("document.querySelector('main b, main script')") is None
            assert browser.errors == []
            shown(browser, f"{stack.url}/device.html?id=pump-1", "main", error, size)
        rows = browser.value("[...document.querySelector('#revisions tbody').rows].map((row) => row.innerText)")
        browser.open(f"{stack.url}/device.html?id=pump-2", width=390, height=844)  # It has never sent data.
        wait_for_text(browser, "#revisions", "desired 1, reported 1")
        wait_for_text(browser, "h1", "pump-2")
    assert [row.split()[:4] for row in rows[:2]] == [["boiler", "4", "4", "on"], ["door", "2", "1", "cannot"]]


def test_deployments_page_asks_before_a_rollback_and_explains_failed_requests(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller = install_fake_controller(monkeypatch)

    def pause_boiler(*_arguments, **_options):
        boiler, *others = controller.list_deployments.return_value
        paused = replace(boiler, rollout=replace(boiler.rollout, state="paused"))
        controller.list_deployments.return_value = [paused, *others]

    controller.pause.side_effect = pause_boiler
    with FakeStack(tmp_path) as stack:
        shown(browser, f"{stack.url}/deployments.html", "#deployments", "boiler", DESK)
        labels = browser.value("[...document.querySelectorAll('.deployment button')].map((button) => button.ariaLabel)")
        assert labels == ["Pause boiler", "Roll back boiler", "Resume door", "Roll back door", "Roll back weather"]
        for answer in ("#confirm .end", "#confirm .main"):
            click(browser, "[aria-label='Roll back boiler']")
            wait_for_text(browser, "#confirm", "return to revision 3")
            click(browser, answer)
        wait_for_text(browser, ".toast", "edgewater deployments rollback boiler")
        controller.roll_back.assert_called_once_with("boiler", by="somebody at the console", seen=4)
        click(browser, "[aria-label='Pause boiler']")
        wait_for_text(browser, ".toast", "edgewater deployments pause boiler")
        controller.pause.assert_called_once_with("boiler", by="somebody at the console", seen=4)
        controller.resume.side_effect = RejectError("revision 3 is newer")
        click(browser, "[aria-label='Resume door']")
        wait_for_text(browser, "[aria-label=door] [role=alert]", "revision 3 is newer")
        wait_for_text(browser, "[aria-label=boiler]", "Revision 4 is paused in stage 2 of 3")
        assert browser.value("$('[aria-label=boiler] button').ariaLabel") == "Resume boiler"
        controller.list_deployments.side_effect = RetryError("the controller cannot be reached")
        wait_for_text(browser, ".failures", "last known state")
        wait_for_text(browser, "#title", "unknown")
        controller.list_deployments.side_effect = None
        browser.until("!$('.failures')")


@pytest.mark.extended
def test_deployments_page_keeps_its_state_and_the_reason_if_a_click_finds_the_controller_gone(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller = install_fake_controller(monkeypatch)

    def lose_controller(*_arguments, **_options):
        controller.list_deployments.side_effect = RetryError("the controller cannot be reached")
        raise RetryError("the controller did not answer")

    controller.resume.side_effect = lose_controller
    with FakeStack(tmp_path) as stack:
        shown(browser, f"{stack.url}/deployments.html", "#deployments", "boiler", DESK)
        click(browser, "[aria-label='Resume door']")
        wait_for_text(browser, ".failures", "last known state")
        wait_for_text(browser, "[aria-label=door] [role=alert]", "Not changed")

        controller.list_deployments.side_effect = None
        browser.until("!$('.failures')")


@pytest.mark.extended
def test_deployments_page_shows_every_active_rollout_and_whom_a_complete_one_has_missed(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller = install_fake_controller(monkeypatch)
    weather = controller.list_deployments()[-1]
    paused = RolloutStatus(revision=24, state="paused", reason="paused by anna")
    missed = replace(weather.rollout, reason="except on pump-7")
    controller.list_deployments.return_value = [replace(weather, rollout=missed, other_rollouts=[paused])]
    with FakeStack(tmp_path) as stack:
        shown(browser, f"{stack.url}/deployments.html", "#title", "1 deployment needs attention", DESK)
        for text in ("Revision 25 is complete, except on pump-7", "Revision 24 is paused", "Resume"):
            wait_for_text(browser, "[aria-label=weather]", text)


@pytest.mark.extended
def test_deployments_page_shows_a_viewer_no_buttons(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install_fake_controller(monkeypatch)
    users.set_password(tmp_path, "anna", "three plain words", "look")
    with FakeStack(tmp_path) as stack:
        stack.console.app.access = Authenticator(users.ConsoleUsers(tmp_path))
        sign_in(browser, f"{stack.url}/deployments.html")
        wait_for_text(browser, "#deployments", "Rolling out revision 4")
        assert browser.value("document.querySelectorAll('.deployment button').length") == 0


def sign_in(browser: Browser, url: str) -> None:
    """Open a page, and sign in as anna."""
    browser.open(url, width=1440, height=900)
    browser.until("document.querySelector('#in:not([hidden])') !== null")
    for word in ("anna", "three plain words"):
        browser.ask("Input.insertText", text=word)
        press(browser, "Tab")
    press(browser, "Enter")


def _many(directory: Path, names: list[str]) -> None:
    """Create a lake with two readings for each device."""
    count, now_us = 2 * len(names), int(time.time() * 1e6)
    columns = {
        "ts": pa.array(np.full(count, now_us)).cast(pa.timestamp("us", tz="UTC")),
        "name": pa.array(["<b>temperature</b>", "pressure"] * len(names)).dictionary_encode(),
        "value": pa.array(np.arange(count) / 4),
        "device": pa.array([name for name in names for _ in range(2)]).dictionary_encode(),
        "epoch": pa.array(np.ones(count, np.int64)), "seq": pa.array(np.ones(count, np.int64)),
        "row": pa.array(np.arange(count, dtype=np.int32)),
    }  # fmt: skip
    rows = pa.table({each.name: columns.get(each.name, pa.nulls(count, each.type)) for each in READINGS})
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": rows, "readings_1m": partials_from(rows)})


@pytest.mark.extended
def test_pages_fit_and_work_by_keyboard_with_ten_thousand_devices_and_unusual_names(
    browser: Browser, tmp_path: Path
) -> None:
    names = UGLY + [f"machine-{number:05}" for number in range(10_000 - len(UGLY))]
    _many(tmp_path, names)
    with FakeStack(tmp_path) as stack:
        stack.devices = [stack.device(name, silent=name in UGLY) for name in names]
        stack.write()
        lines = "&".join(f"d={quote(name)}&r=pressure" for name in UGLY)
        for size in (PHONE, DESK):
            shown(browser, f"{stack.url}/", "#sum", "12 of 10,000 devices need attention", size)
            shown(browser, f"{stack.url}/devices.html", "#list", "alert(1)", size)
            shown(browser, f"{stack.url}/device.html?id={quote(UGLY[4])}", "#readings", "<b>temperature</b>", size)
            shown(browser, f"{stack.url}/charts.html?{lines}&last=3600", "#plots", "pressure", size)
            shown(browser, f"{stack.url}/ask.html?sql=FROM%20readings", "h1", "SQL", size)
        browser.ask("Input.dispatchKeyEvent", type="keyDown", key="k", modifiers=2)
        browser.ask("Input.insertText", text="machine-00777")
        browser.until("$('#find li')?.textContent.startsWith('machine-00777')")
        press(browser, "Enter")
        browser.until("document.querySelector('.now')?.textContent !== undefined && location.search.includes('00777')")
        for _ in range(60):
            if browser.value("document.activeElement.id") == "open":
                break
            press(browser, "Tab")
        press(browser, "Enter")
        browser.until("location.pathname === '/charts.html' && document.querySelector('canvas') !== null")


def press(browser: Browser, key: str) -> None:
    """Press and release a key."""
    code = {"Enter": 13, "Tab": 9}[key]
    text = {"text": "\r"} if key == "Enter" else {}
    for kind in ("keyDown", "keyUp"):
        browser.ask("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code, **text)
