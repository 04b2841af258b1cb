"""Test the console behind real nginx, with the snippet in deploy/nginx, TLS at the proxy and a real browser."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from edgewater.errors import RejectError, RetryError, StopError
from edgewater_server.console.access.auth import FAILURES_MAX
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.console.users import set_password
from tests.e2e.console.plant import write_points
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack
from tests.support.ports import free_port
from tests.support.processes import edgewater_console
from tests.support.required import nginx_binary, requires
from tests.support.services.browser import Browser, wait_for_download
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

WORDS = "plum kettle north"
SNIPPET = Path(__file__).parents[3] / "deploy" / "nginx" / "edgewater.conf"
FUNCTION = 'from edgewater import every\n\n@every(0.5)\ndef boiler():\n    return {"pressure": 1.8}\n'
NGINX_CONF = """\
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate console/certificate.pem;
        ssl_certificate_key console/key.pem;
        include edgewater.conf;
    }}
}}
"""


@contextlib.contextmanager
def run_nginx(folder: Path, port: int, console_port: str, snippet: str = "") -> Iterator[ssl.SSLContext]:
    """Run nginx with the shipped snippet, in which only the console's port is changed. Yield a client's TLS context."""
    folder.mkdir()
    RemoteAccess(folder, "127.0.0.1")  # This issues a certificate for 127.0.0.1.
    (folder / "edgewater.conf").write_text((snippet or SNIPPET.read_text()).replace(":8088", f":{console_port}"))
    (folder / "nginx.conf").write_text(NGINX_CONF.format(port=port))

    def is_listening() -> bool:
        assert nginx.poll() is None, (folder / "error.log").read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([str(nginx_binary()), "-p", folder, "-c", "nginx.conf", "-e", "error.log"]) as nginx:
        try:
            until(is_listening, what="nginx")
            yield ssl.create_default_context(cafile=folder / "console" / "authorities.pem")
        finally:
            nginx.terminate()


@contextlib.contextmanager
def run_console(directory: Path, *options: str) -> Iterator[str]:
    """Run `edgewater console`, and yield the port at which it serves plain HTTP."""
    command = edgewater_console("--dir", directory, "--port", "0", *options)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console:
        assert console.stdout is not None
        try:
            line = console.stdout.readline()
            found = re.search(r"http://127\.0\.0\.1:(\d+)", line)
            assert found is not None, line
            yield found[1]
        finally:
            console.terminate()


def sign_in(port: int, context: ssl.SSLContext, source: str, password: str, **headers: str) -> int:
    """Sign in from the loopback address `source`, and return the status."""
    connection = http.client.HTTPSConnection(
        "127.0.0.1", port, timeout=DEADLINE_S, source_address=(source, 0), context=context
    )
    with contextlib.closing(connection):
        body = json.dumps({"name": "anna", "password": password})
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request("POST", "/edgewater/api/session", body, headers)
        return connection.getresponse().status


def test_checks_of_host_and_origin_and_the_sign_in_limit_work_through_nginx(tmp_path: Path) -> None:
    requires("nginx")
    set_password(tmp_path, "anna", WORDS)
    port = free_port()
    options = "--host", "0.0.0.0", "--url", f"https://iot.example:{port}/edgewater/", "--trusted-proxies", "127.0.0.1"
    with run_console(tmp_path, *options) as inner, run_nginx(tmp_path / "nginx", port, inner) as context:
        own = {"host": f"iot.example:{port}", "origin": f"https://iot.example:{port}"}
        assert sign_in(port, context, "127.0.0.2", WORDS, **own | {"host": "other.example"}) == 403
        assert sign_in(port, context, "127.0.0.2", WORDS, **own | {"origin": "https://other.example"}) == 403
        for number in range(FAILURES_MAX):
            assert sign_in(port, context, "127.0.0.2", "wrong", x_forwarded_for=f"192.0.2.{number}", **own) == 401
        assert sign_in(port, context, "127.0.0.2", WORDS, **own) == 429
        assert sign_in(port, context, "127.0.0.3", WORDS, **own) == 200


@pytest.mark.extended
@pytest.mark.parametrize(
    "snippet", ["", "location /edgewater/ { proxy_pass http://127.0.0.1:8088/; }"], ids=["shipped", "bare"]
)
def test_console_without_users_refuses_what_nginx_forwards(tmp_path: Path, snippet: str) -> None:
    requires("nginx")
    port = free_port()
    with run_console(tmp_path) as inner, run_nginx(tmp_path / "nginx", port, inner, snippet) as context:
        connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=DEADLINE_S, context=context)
        with contextlib.closing(connection):
            connection.request("GET", "/edgewater/api/me")
            response = connection.getresponse()
            assert (response.status, b"through a proxy" in response.read()) == (403, True)


@pytest.mark.extended
def test_remote_lake_streams_results_and_errors_below_a_sub_path(tmp_path: Path) -> None:
    requires("nginx")
    set_password(tmp_path, "anna", WORDS, "look")
    local, port = lake.open(tmp_path / "lake", create=True), free_port()
    url, ca = f"https://127.0.0.1:{port}/edgewater/", tmp_path / "nginx" / "console" / "authorities.pem"
    sql = "SELECT hash(range), CASE WHEN range < ? THEN range ELSE error('late') END FROM range(1000000)"
    with contextlib.ExitStack() as console:
        inner = console.enter_context(run_console(tmp_path, "--url", url, "--trusted-proxies", "127.0.0.1"))
        with run_nginx(tmp_path / "nginx", port, inner):
            with pytest.raises(StopError, match="the password is wrong"):
                lake.open(url, user="anna", password=WORDS.upper(), ca=ca)
            remote = lake.open(url, user="anna", password=WORDS, ca=ca)
            assert remote.query(sql, [1_000_000]).arrow() == local.query(sql, [1_000_000]).arrow()
            with pytest.raises(RejectError, match="the query failed: late"):
                remote.query(sql, [900_000])
            with remote.snapshot().stream("SELECT range % 2 FROM range(10000000000000)") as endless:
                console.close()
                with pytest.raises(RetryError, match="was cut off"):
                    sum(map(len, endless))
            with pytest.raises(RetryError, match="HTTP status 502"):
                remote.query("SELECT 1")


@pytest.mark.extended
def test_user_signs_in_over_https_saves_a_change_and_signs_out(browser: Browser, tmp_path: Path) -> None:
    requires("nginx")
    write_points(tmp_path, "pump", "pressure", [(time.time(), 1.8)])
    set_password(tmp_path, "anna", WORDS)
    port = free_port()
    url = f"https://127.0.0.1:{port}/edgewater/"
    page = f"{url}device.html?id=pump"
    browser.ask("Security.setIgnoreCertificateErrors", ignore=True)
    with (
        FakeStack(tmp_path),
        run_console(tmp_path, "--url", url, "--trusted-proxies", "127.0.0.1") as inner,
        run_nginx(tmp_path / "nginx", port, inner) as context,
    ):
        browser.open(page, width=1440, height=900)
        _type_credentials(browser, "anna", f"{WORDS} ")
        wait_for_text(browser, "#in .notice", "the name or the password is wrong")
        _type_credentials(browser, "anna ", WORDS)
        wait_for_text(browser, ".who", "Signed in as anna")
        assert browser.value("[location.href, isSecureContext, document.cookie]") == [page, True, ""]
        (cookie,) = browser.ask("Network.getCookies")["cookies"]
        assert (cookie["secure"], cookie["sameSite"]) == (True, "Strict")
        assert _ask_who(port, context, cookie) == 200

        wait_for_text(browser, "#register", "Save")
        browser.value("typeInto('#register [name=name]', 'Feed pump')")
        click(browser, "#register button")
        wait_for_text(browser, "h1", "Feed pump")

        click(browser, ".side .sign-out")
        browser.until("document.activeElement.name === 'name'")
        assert browser.value("location.href").startswith(f"{url}signin.html")
        assert browser.ask("Network.getCookies")["cookies"] == []
        assert _ask_who(port, context, cookie) == 401


def _type_credentials(browser: Browser, name: str, password: str) -> None:
    browser.until("$('#in') !== null")
    for field, text in {"name": name, "password": password}.items():
        browser.value(f"$('#in [name={field}]').focus(); document.activeElement.select()")
        browser.ask("Input.insertText", text=text)
    click(browser, "#in button")


def _ask_who(port: int, context: ssl.SSLContext, cookie: dict[str, str]) -> int:
    """Ask for the user of a browser's cookie, and return the status."""
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=DEADLINE_S, context=context)
    with contextlib.closing(connection):
        connection.request("GET", "/edgewater/api/me", headers={"cookie": f"{cookie['name']}={cookie['value']}"})
        return connection.getresponse().status


def test_browser_signs_in_gets_live_updates_uploads_and_downloads_below_a_sub_path(tmp_path: Path) -> None:
    requires("nginx")
    requires("chromium")
    port = free_port()
    url = f"https://127.0.0.1:{port}/edgewater/"
    (tmp_path / "boiler.py").write_text(FUNCTION)
    (tmp_path / "edgewater.toml").write_text(f'[console]\nurl = "{url}"\ntrusted_proxies = "127.0.0.1"\n')
    (tmp_path / "data").mkdir()
    set_password(tmp_path / "data", "anna", WORDS)
    up = RunningStack(
        tmp_path / "data", tmp_path / "boiler.py", "--config", tmp_path / "edgewater.toml", "--mqtt-port", "0"
    )
    try:
        found = re.search(rf"console {re.escape(url)} +\(at port (\d+)\)", up.start().output)
        assert found is not None, up.output
        until(up.rows, what="rows")
        with run_nginx(tmp_path / "nginx", port, found[1]), Browser(tmp_path) as browser:
            browser.ask("Security.setIgnoreCertificateErrors", ignore=True)
            _sign_in_and_watch(browser, url)
            browser.picture(tmp_path / "overview.png")
            _upload(browser, url, tmp_path / "attic.csv")
            _download(browser, url, tmp_path / "downloads")
            browser.open(f"{url}signin.html?to=/other-app/", width=1440, height=900)
            browser.until(f"location.href === '{url}'")
            browser.open(f"{url}signin.html", width=1440, height=900)
            browser.until("document.querySelector('h1')?.textContent === 'Signed in as anna'")
            browser.value("document.querySelector('#out button').click()")
            browser.until("document.activeElement.name === 'name'")
            assert browser.ask("Network.getCookies")["cookies"] == []
        assert up.interrupt() == 0
    finally:
        up.product.kill()


def _sign_in_and_watch(browser: Browser, url: str) -> None:
    browser.open(url.rstrip("/") + "?theme=light", width=1440, height=900)
    browser.until("document.activeElement.name === 'name'")
    fields = "document.querySelector('#in').elements"
    browser.value(f"{fields}.name.value = 'anna'; {fields}.password.value = '{WORDS}'")
    browser.value("document.querySelector('#in button').click()")
    browser.until("document.querySelectorAll('#parts tr').length > 5")
    assert browser.value("location.href") == f"{url}?theme=light"
    (cookie,) = browser.ask("Network.getCookies")["cookies"]
    assert (cookie["path"], cookie["secure"], cookie["httpOnly"]) == ("/edgewater/", True, True)
    # Events that a proxy has buffered arrive together, whereas the console sends them seconds apart.
    browser.value("window.arrivals = []; new EventSource('api/live').onmessage = () => arrivals.push(Date.now())")
    browser.until("arrivals.length >= 5")
    assert browser.value("Math.min(...arrivals.slice(2).map((at, index) => at - arrivals[index + 1]))") > 100


def _upload(browser: Browser, url: str, file: Path) -> None:
    """Import a file that is larger than nginx's default limit of 1 MiB."""
    rows = (f"2026-04-03T10:{second // 60:02}:{second % 60:02}Z,{second}.5,{'x' * 600}\n" for second in range(2000))
    file.write_text("time,lux,note\n" + "".join(rows))
    browser.open(f"{url}import.html", width=1440, height=900)
    browser.until("document.querySelector('#file') !== null")
    chooser = browser.ask("Runtime.evaluate", expression="document.querySelector('#file')")["result"]["objectId"]
    browser.ask("DOM.setFileInputFiles", objectId=chooser, files=[str(file)])
    for button in ("#found .main", "#found a.button"):
        browser.until(f"document.querySelector('{button}') !== null")
        browser.value(f"document.querySelector('{button}').click()")
    browser.until("document.querySelector('canvas') !== null")
    assert browser.value("location.href").startswith(url)
    assert browser.errors == []


def _download(browser: Browser, url: str, folder: Path) -> None:
    browser.ask("Page.setDownloadBehavior", behavior="allow", downloadPath=str(folder))
    browser.open(f"{url}ask.html?sql=SELECT value FROM readings WHERE name = 'lux'", width=1440, height=900)
    browser.until("document.body.innerText.includes('Review it')")
    browser.value("document.querySelector('#ask').requestSubmit()")
    button = "[...document.querySelectorAll('#answer button')].find((item) => item.textContent.includes('CSV'))"
    browser.until(f"{button} !== undefined")
    browser.value(f"{button}.click()")
    assert len(wait_for_download(folder, "result.csv").read_text().splitlines()) == 2001
    assert browser.errors == []
