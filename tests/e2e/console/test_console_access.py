"""Test signing in to the console over HTTPS, on a phone-sized screen and by keyboard."""

import http.client
import json
import re
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import lake
from edgewater_server.console.users import set_password
from tests.support.processes import edgewater_console
from tests.support.required import requires
from tests.support.services.browser import Browser
from tests.support.wait import DEADLINE_S

WORDS = "plum kettle north"


@pytest.fixture
def port(tmp_path: Path) -> Iterator[str]:
    """Start a console that listens on all interfaces, and yield its port."""
    set_password(tmp_path, "anna", WORDS, "look")
    command = edgewater_console("--dir", tmp_path, "--host", "0.0.0.0", "--port", "0")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        try:
            output = process.stdout.readline()
            found = re.match(r"console https://.+:(\d+) ", output)
            assert found is not None, output
            yield found[1]
        finally:
            process.terminate()
        assert process.wait(DEADLINE_S) == 0


def press(browser: Browser, key: str, code: int, text: str = "") -> None:
    """Press and release a key that types `text`."""
    for kind in ("keyDown", "keyUp"):
        browser.ask("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code, text=text)


def sign_in(browser: Browser, password: str) -> None:
    """Type the user name and the password, and submit the form."""
    browser.until("document.activeElement.name === 'name'")
    browser.ask("Input.insertText", text="anna")
    press(browser, "Tab", 9)
    browser.ask("Input.insertText", text=password)
    press(browser, "Enter", 13, "\r")


def test_https_console_has_a_certificate_from_the_stack_ca_and_requires_sign_in(tmp_path: Path, port: str) -> None:
    trusted = ssl.create_default_context(cafile=tmp_path / "console" / "authorities.pem")
    connection = http.client.HTTPSConnection("127.0.0.1", int(port), timeout=DEADLINE_S, context=trusted)
    connection.request("GET", "/api/overview")
    assert connection.getresponse().status == 401
    connection.close()


def test_editor_can_save_a_dashboard_and_a_viewer_can_only_list_it(tmp_path: Path, port: str) -> None:
    lake.open(tmp_path / "lake", create=True).close()
    set_password(tmp_path, "ben", WORDS, "change")
    trusted = ssl.create_default_context(cafile=tmp_path / "console" / "authorities.pem")

    def request(method, path, body=None, cookie=""):
        headers = {"cookie": cookie, "origin": f"https://127.0.0.1:{port}", "content-type": "application/json"}
        connection = http.client.HTTPSConnection("127.0.0.1", int(port), timeout=DEADLINE_S, context=trusted)
        with closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response, response.read().decode()

    statuses = {}
    for user in ("ben", "anna"):
        session, _ = request("POST", "/api/session", {"name": user, "password": WORDS})
        cookie = session.getheader("set-cookie").partition(";")[0]
        dashboard = {"version": 1, "name": f"Plant of {user}", "panels": []}
        statuses[user] = request("POST", "/api/do/save-dashboard", {"dashboard": dashboard}, cookie)[0].status
    assert statuses == {"ben": 200, "anna": 403}
    assert re.findall(r"Plant of \w+", request("GET", "/api/dashboards", cookie=cookie)[1]) == ["Plant of ben"]


def test_sign_in_returns_to_the_requested_page_and_never_redirects_to_another_site(tmp_path: Path, port: str) -> None:
    """Changing the password also ends the session immediately."""
    requires("chromium")
    here = f"https://127.0.0.1:{port}"
    with Browser(tmp_path) as browser:
        browser.ask("Security.setIgnoreCertificateErrors", ignore=True)
        browser.open(f"{here}/devices.html?q=a%26b", width=390, height=844)
        sign_in(browser, "wrong")
        browser.until("document.querySelector('.notice')?.textContent === 'the name or the password is wrong'")
        assert browser.value("document.documentElement.scrollWidth") <= 390
        browser.picture(tmp_path / "signin.png")
        browser.ask("Input.insertText", text=WORDS)
        press(browser, "Enter", 13, "\r")
        browser.until("document.body.dataset.page === 'devices'")
        assert browser.value("location.href") == f"{here}/devices.html?q=a%26b"
        assert browser.value("document.cookie") == ""

        with socket.create_server(("127.0.0.1", 0)) as other_site:
            link = f"{here}/signin.html?to=//127.0.0.1:{other_site.getsockname()[1]}/"
            browser.open(link, width=390, height=844)
            browser.until("document.body.dataset.page === 'index'")
            assert browser.value("location.href") == f"{here}/"

        set_password(tmp_path, "anna", WORDS)
        browser.open(f"{here}/signin.html", width=390, height=844)
        sign_in(browser, WORDS)
        browser.until("document.body.dataset.page === 'index'")
        browser.open(f"{here}/signin.html", width=390, height=844)
        browser.until("$('h1')?.textContent === 'Signed in as anna'")
        browser.value("document.querySelector('#out button').click()")
        browser.until("document.activeElement.name === 'name'")
