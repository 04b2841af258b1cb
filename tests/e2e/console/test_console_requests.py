"""Test in a real browser what the console's pages show while requests are slow or failing, and in a time zone."""

import asyncio
import re
import urllib.request
from datetime import UTC, datetime
from types import MappingProxyType

import pyarrow as pa
import pytest
from python_calamine import CalamineWorkbook
from starlette.responses import JSONResponse

import lake
from edgewater.status.services import AlarmsStatus
from edgewater.status.status_file import StatusFile
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.access.auth import Authenticator
from lake.commits import open_commits
from tests.support.cases import extended_except
from tests.support.data.landed_lake import landed_lake
from tests.support.fakes.fake_stack import FakeStack
from tests.support.services.browser import wait_for_download
from tests.support.wait import DEADLINE_S

PAGES = ["", "devices", "device", "alarms", "charts", "ask", "deployments", "jobs", "calls", "import"]
ALARM = {"alarm": 1, "changed_at": datetime(2026, 1, 1, tzinfo=UTC), "state": "raised", "device": "cellar"}
FAILURE = "The disk has gone"
LOADING = "document.querySelector('.loading')?.textContent"


class Gate(Authenticator):
    """Delays the requests whose path starts with `held`, and fails those whose path starts with `failing`.

    `answers` replaces the JSON of some paths.
    """

    held = failing = ()
    answers = MappingProxyType({})

    async def __call__(self, app, scope, receive, send):
        while scope["path"].startswith(self.held):  # noqa: ASYNC110 - another thread changes it
            await asyncio.sleep(0.02)
        if scope["path"].startswith(self.failing):
            await JSONResponse({"error": FAILURE}, 503)(scope, receive, send)
        elif scope["path"] in self.answers:
            await JSONResponse(self.answers[scope["path"]])(scope, receive, send)
        else:
            await super().__call__(app, scope, receive, send)


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stack")
    landed_lake(directory / "lake")
    with open_commits(directory / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([ALARM | {"state": "ended"}], SCHEMA)})
    with FakeStack(directory) as fake_stack:
        fake_stack.devices = [fake_stack.device("cellar")]
        fake_stack.write()
        yield fake_stack


@pytest.fixture
def gate(stack):
    stack.console.app.access = gate = Gate()
    yield gate
    gate.held = gate.failing = ()


def open_page(browser, stack, page):
    browser.open(f"{stack.url}/{page and page + '.html'}?id={'cellar' * (page == 'device')}", width=1280, height=720)


def shows(text):
    return f"document.querySelector('main')?.innerText.includes({text!r})"


@pytest.mark.parametrize("page", extended_except(PAGES, "", "device"))
def test_page_shows_that_it_is_loading_and_then_that_its_requests_failed(browser, stack, gate, page):
    gate.held = gate.failing = ("/api/",)
    open_page(browser, stack, page)
    browser.until(f"/loading/i.test({LOADING})")
    gate.held = ()
    browser.until(shows(FAILURE))
    browser.until(f"{LOADING} === ''")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("page", "failing", "content"),
    [("alarms", "alarms", "No alarm rule"), ("jobs", "jobs", "Dead letters"), ("charts", "devices", "Each point is")],
)
def test_page_recovers_when_its_first_request_is_tried_again(browser, stack, gate, page, failing, content):
    gate.failing = (f"/api/{failing}",)
    open_page(browser, stack, page)
    browser.until(f"{shows(FAILURE)} && {shows('Try again')}")
    gate.failing = ()
    browser.value("$('.notice.bad button').click()")
    browser.until(f"{shows(content)} && !{shows(FAILURE)}")


@pytest.mark.extended
def test_sign_in_page_shows_that_it_is_waiting_and_that_requests_failed(browser, stack, gate):
    gate.held = gate.failing = ("/api/",)
    open_page(browser, stack, "signin")
    browser.until(shows("Loading"))
    gate.held = ()
    browser.until(shows(FAILURE))
    gate.held = ("/api/",)
    browser.value("document.querySelector('form').dispatchEvent(new Event('submit', { cancelable: true }))")
    browser.until(f"{shows('Signing in')} && !{shows(FAILURE)}")
    gate.held = ()
    browser.until(f"{shows(FAILURE)} && !{shows('Signing in')}")


@pytest.mark.extended
def test_failed_sign_out_says_that_the_user_is_still_signed_in(browser, stack, gate):
    gate.answers, gate.failing = {"/api/me": {"user": "anna", "role": "look"}}, ("/api/session",)
    open_page(browser, stack, "signin")
    browser.until(shows("Signed in as anna"))
    browser.value("document.querySelector('#out button').click()")
    browser.until(shows(f"You are still signed in. {FAILURE}"))


@pytest.mark.extended
def test_page_shows_that_a_script_is_loading_and_then_that_it_failed(browser, stack, gate):
    page = urllib.request.urlopen(f"{stack.url}/jobs.html", timeout=DEADLINE_S).read().decode()  # noqa: S310 - loopback
    browser.ask("Network.clearBrowserCache")
    gate.held = gate.failing = (re.search(r"/assets/\w+/shared/page.js", page)[0],)
    open_page(browser, stack, "jobs")
    note = "document.body && getComputedStyle(document.body, '::after').content"
    browser.until(f"({note})?.includes('Loading')")
    gate.held = ()
    browser.until(f"({note}).includes('did not load')")


@pytest.mark.extended
def test_slow_request_is_explained_and_a_failed_one_can_be_tried_again(browser, stack, gate):
    gate.held = gate.failing = ("/api/tables",)
    open_page(browser, stack, "ask")
    browser.until(f"{LOADING}?.startsWith('Still loading')")
    gate.held = ()
    browser.until(shows(FAILURE))
    gate.failing = ()
    browser.value("document.querySelector('#tables button').click()")
    browser.until(f"{shows('readings_1m')} && !{shows(FAILURE)} && {LOADING} === ''")


@pytest.mark.extended
def test_failed_refresh_keeps_the_list_and_says_that_it_is_old_until_one_succeeds(browser, stack, gate):
    open_page(browser, stack, "devices")
    browser.until(shows("cellar"))
    gate.failing = ("/api/devices",)
    browser.until(shows(f"shows older data. {FAILURE}"))
    assert browser.value(shows("cellar"))
    gate.failing = ()
    browser.until(f"!{shows(FAILURE)}")


@pytest.mark.extended
def test_pages_and_chart_axes_use_the_configured_zone_and_otherwise_that_of_the_browser(
    browser, stack, gate, monkeypatch
):
    browser.ask("Emulation.setTimezoneOverride", timezoneId="America/New_York")
    start_s = 1_772_395_800  # 2026-03-01 20:10 UTC
    for timezone, zone, day, time in (
        (None, "America/New_York", "1 Mar", "15:10"),
        ("Asia/Kolkata", "Asia/Kolkata", "2 Mar", "01:40"),
    ):
        monkeypatch.setattr(stack.console, "timezone", timezone)
        browser.open(f"{stack.url}/charts.html?from={start_s}&to={start_s + 600}", width=1280, height=720)
        browser.until(f"/^{day}( 2026)?, {time} to /.test($('#span')?.textContent)")
        assert browser.value("$('#span').textContent").endswith(zone)
        browser.until(f"$('canvas')?.labels?.[0]?.text.startsWith('{time}')")


@pytest.mark.extended
def test_sql_page_inserts_names_folds_internal_tables_and_downloads_the_shown_result(browser, stack, gate, tmp_path):
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
    open_page(browser, stack, "ask")
    browser.until(f"{shows('readings_1m')} && {shows('Excel')}")
    assert not browser.value(shows(ALARMS))
    assert ALARMS in browser.value("$('#tables details').textContent")
    click = "[...document.querySelectorAll('main button')].find((button) => button.textContent === {!r}).click()"
    browser.until("$('#editor .ace_line') !== null")
    for start, name, inserted in (("FROM", "wide", "FROM wide"), ("SELECT", "offset", 'SELECT "offset"')):
        browser.value(f"ace.edit('editor').setValue({start!r}, 1); {click.format(name)}")
        assert browser.value("ace.edit('editor').getValue()") == inserted
    browser.value(click.format("Excel"))
    rows = (
        CalamineWorkbook.from_path(wait_for_download(tmp_path, "result.xlsx"))
        .get_sheet_by_index(0, load_merged_cells=False)
        .to_python()
    )
    assert rows[0] == ["ts", "device", "name", "value"]
    gate.failing = ("/api/xlsx",)
    browser.until("$('#answer button:disabled') === null")
    browser.value(click.format("Excel"))
    browser.until(f"{shows(FAILURE)} && $('#answer .bar') !== null")


@pytest.mark.extended
def test_overview_counts_a_device_with_an_open_alarm_as_needing_attention(browser, tmp_path):
    lake.open(tmp_path / "lake", create=True).close()
    with open_commits(tmp_path / "lake") as commits:
        commits.write({ALARMS: pa.Table.from_pylist([ALARM], SCHEMA)})
    StatusFile(tmp_path / "run", "alarms").write(AlarmsStatus(alarms_open=1))
    with FakeStack(tmp_path) as fake_stack:
        fake_stack.devices = [fake_stack.device("cellar"), fake_stack.device("attic")]
        fake_stack.write()
        open_page(browser, fake_stack, "")
        browser.until(shows("1 of 2 devices needs attention"))
        browser.open("about:blank", width=1280, height=720)
