"""Test in a real browser what the console's pages show while requests are slow, and after they fail."""

import asyncio

import pytest
from starlette.responses import JSONResponse

from edgewater_server.console.auth import Authenticator
from tests.kit.browser import Browser
from tests.kit.landed_lake import landed_lake
from tests.kit.played_stack import PlayedStack
from tests.kit.required import requires

pytestmark = pytest.mark.long

PAGES = ["", "devices", "device", "alarms", "charts", "ask", "deployments", "jobs", "calls", "import"]
FAILURE = "The disk has gone"
LOADING = "document.querySelector('.loading')?.textContent"


class Gate(Authenticator):
    """Delays the requests whose path starts with `held`, and fails those whose path starts with `failing`."""

    held = failing = ()

    async def __call__(self, app, scope, receive, send):
        while scope["path"].startswith(self.held):  # noqa: ASYNC110 - another thread changes it
            await asyncio.sleep(0.02)
        if scope["path"].startswith(self.failing):
            await JSONResponse({"error": FAILURE}, 503)(scope, receive, send)
        else:
            await super().__call__(app, scope, receive, send)


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    requires("chromium")
    with Browser(tmp_path_factory.mktemp("browser")) as found:
        yield found


@pytest.fixture(scope="module")
def stack(tmp_path_factory):
    directory = tmp_path_factory.mktemp("stack")
    landed_lake(directory / "lake")
    with PlayedStack(directory) as played:
        played.devices = [played.device("cellar")]
        played.write()
        yield played


@pytest.fixture
def gate(stack):
    stack.console.app.access = gate = Gate()
    yield gate
    gate.held = gate.failing = ()


def open_page(browser, stack, page):
    browser.open(f"{stack.url}/{page and page + '.html'}?id={'cellar' * (page == 'device')}", width=1280, height=720)


def shows(text):
    return f"document.querySelector('main')?.innerText.includes({text!r})"


@pytest.mark.parametrize("page", PAGES)
def test_page_shows_that_it_is_loading_and_then_that_its_requests_failed(browser, stack, gate, page):
    gate.held = gate.failing = ("/api/",)
    open_page(browser, stack, page)
    browser.until(f"/loading/i.test({LOADING})")
    gate.held = ()
    browser.until(shows(FAILURE if page else "has not sent its status"))
    browser.until(f"{LOADING} === ''")


def test_page_shows_that_a_script_is_loading_and_then_that_it_failed(browser, stack, gate):
    gate.held = gate.failing = ("/console.js",)
    open_page(browser, stack, "jobs")
    note = "document.body && getComputedStyle(document.body, '::after').content"
    browser.until(f"({note})?.includes('Loading')")
    gate.held = ()
    browser.until(f"({note}).includes('did not load')")


def test_slow_request_is_explained_and_a_failed_one_can_be_tried_again(browser, stack, gate):
    gate.held = gate.failing = ("/api/tables",)
    open_page(browser, stack, "ask")
    browser.until(f"{LOADING}?.startsWith('Still loading')")
    gate.held = ()
    browser.until(shows(FAILURE))
    gate.failing = ()
    browser.value("document.querySelector('#tables button').click()")
    browser.until(f"{shows('readings_1m')} && !{shows(FAILURE)} && {LOADING} === ''")


def test_failed_refresh_keeps_the_list_and_says_that_it_is_old_until_one_succeeds(browser, stack, gate):
    open_page(browser, stack, "devices")
    browser.until(shows("cellar"))
    gate.failing = ("/api/devices",)
    browser.until(shows(f"shows older data. {FAILURE}"))
    assert browser.value(shows("cellar"))
    gate.failing = ()
    browser.until(f"!{shows(FAILURE)}")
