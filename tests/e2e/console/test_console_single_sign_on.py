"""Test single sign-on in a real browser, behind nginx and below a sub-path, with real providers."""

import argparse
import base64
import contextlib
import hashlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from edgewater_server.cli.console import add_console_command
from tests.e2e.console.plant import write_points
from tests.e2e.console.test_console_nginx import run_console, run_nginx
from tests.e2e.console.test_console_states import click, wait_for_text
from tests.support.fakes.fake_stack import FakeStack
from tests.support.ports import free_port
from tests.support.required import requires
from tests.support.services.browser import Browser
from tests.support.services.identity_providers import CLIENT_SECRET, PASSWORD, run_keycloak, run_oidc_provider

ANNA = "anna@example.com"
OAK = "office@oak.example"
RESOLVE_LOCALHOST = "--host-resolver-rules=MAP localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"


@contextlib.contextmanager
def open_console(folder: Path, port: int, issuer: str) -> Iterator[Browser]:
    """Serve two devices to the editor ANNA and to the customer OAK, who may see only one."""
    for device in ("oak-meter", "elm-meter"):
        write_points(folder, device, "power", [(time.time(), 1.8)])
    for options in ([ANNA], [OAK, "--devices", "oak-meter"]):
        parser = argparse.ArgumentParser()
        add_console_command(parser)
        arguments = parser.parse_args(["password", *options, "--sso", "--dir", str(folder)])
        assert arguments.run(arguments) == 0

    options = ["--url", format_url(port), "--trusted-proxies", "127.0.0.1", "--oidc-issuer", issuer]
    options += ["--oidc-client-id", "edgewater", "--oidc-client-secret", CLIENT_SECRET]
    with (
        FakeStack(folder),
        run_console(folder, *options) as inner,
        run_nginx(folder / "nginx", port, inner),
        Browser(folder, RESOLVE_LOCALHOST, format_trust_option(folder / "nginx" / "console")) as browser,
    ):
        yield browser


def format_trust_option(folder: Path) -> str:
    """Make Chromium trust the certificate. If it only ignored the error, it would cache nothing for Back to show."""
    key = x509.load_pem_x509_certificate((folder / "certificate.pem").read_bytes()).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    return f"--ignore-certificate-errors-spki-list={base64.b64encode(digest).decode()}"


def format_url(port: int) -> str:
    return f"https://127.0.0.1:{port}/edgewater/"


def sign_in(browser: Browser, login: str) -> None:
    """Fill in the form of oidc-provider, which appears only if it has no session, and give consent."""
    click(browser, "#sso a.main")
    browser.until("$('[name=login]') !== null")
    browser.value(f"typeInto('[name=login]', {login!r}); typeInto('[name=password]', 'any')")
    click(browser, "form button")
    click(browser, "form:has([value=consent]) button")


def test_users_of_one_tablet_sign_in_and_out_and_back_shows_nothing_of_the_first(tmp_path: Path) -> None:
    for part in ("nginx", "chromium", "node-modules"):
        requires(part)
    port = free_port()
    url = format_url(port)
    with run_oidc_provider(tmp_path, url) as issuer, open_console(tmp_path, port, issuer) as browser:
        browser.open(f"{url}devices.html?q=meter", width=1440, height=900)
        sign_in(browser, "stranger@example.com")
        wait_for_text(browser, "#sso .notice", "has no access")
        click(browser, "#sso a:not(.main)")
        click(browser, "button[name=logout]")

        browser.until("$('#sso') !== null")
        browser.ask("Page.navigate", url=f"{url}devices.html?q=meter")
        browser.until("location.search.includes('meter')")
        sign_in(browser, ANNA)
        wait_for_text(browser, "#main", "elm-meter")
        assert browser.value("location.href") == f"{url}devices.html?q=meter"
        history = browser.ask("Page.getNavigationHistory")
        annas_page = history["entries"][history["currentIndex"]]["id"]

        browser.ask("Page.navigate", url=f"{url}signin.html")
        click(browser, "#out button")
        click(browser, "button[name=logout]")
        sign_in(browser, OAK)
        wait_for_text(browser, ".who", OAK)

        browser.ask("Page.navigateToHistoryEntry", entryId=annas_page)
        browser.until("location.search === '?q=meter' && $('#main')?.innerText.includes('oak-meter')")
        text = browser.value("document.body.innerText")
        assert "elm-meter" not in text
        assert ANNA not in text

        # Some browsers keep a page in memory in spite of no-store.
        hide = "dispatchEvent(new PageTransitionEvent('pagehide', { persisted: true })); $('#main').checkVisibility()"
        assert browser.value(f"window.isRestored = true; {hide}") is False
        browser.value("dispatchEvent(new PageTransitionEvent('pageshow', { persisted: true }))")
        browser.until("!window.isRestored && $('#main')?.checkVisibility()")


@pytest.mark.extended
@pytest.mark.timeout(1200)
def test_guide_for_keycloak_signs_in_and_out(tmp_path: Path) -> None:
    for part in ("nginx", "chromium", "jdk"):
        requires(part)
    port = free_port()
    url = format_url(port)
    (tmp_path / "keycloak").mkdir()
    with run_keycloak(tmp_path / "keycloak", url) as issuer, open_console(tmp_path, port, issuer) as browser:
        browser.open(f"{url}devices.html", width=1440, height=900)
        click(browser, "#sso a.main")
        browser.until("$('#kc-login') !== null")
        browser.value(f"typeInto('#username', 'anna'); typeInto('#password', {PASSWORD!r})")
        click(browser, "#kc-login")
        wait_for_text(browser, ".who", ANNA)

        click(browser, ".side .sign-out")
        click(browser, "#kc-logout")
        click(browser, "#sso a.main")
        browser.until("$('#password') !== null && $('#kc-login') !== null")
