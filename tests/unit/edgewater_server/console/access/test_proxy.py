"""The console behind a reverse proxy or a forwarded port."""

from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urljoin, urlsplit

import pytest
from starlette.testclient import TestClient

from edgewater.errors import SettingsError
from edgewater_server.console.access import auth
from edgewater_server.console.access.proxy import ProxyConfig, looks_forwarded, parse_proxy_config
from edgewater_server.console.access.security_middleware import LOOPBACK_NAMES
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from edgewater_server.stack.console_service import format_console_line
from edgewater_server.stack.settings_check import load_sections
from edgewater_server.stack_files.console_settings import ConsoleSettings

WORDS = "plum kettle north"
URL = "https://iot.example/edge/"
FORWARDED = {"host": "iot.example", "x-forwarded-for": "192.0.2.7"}


@pytest.fixture(autouse=True)
def _cheap_passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    monkeypatch.setattr(auth, "FAILURE_DELAY_S", 0.0)


def parse(url: str = URL, proxies: str = "127.0.0.1, 10.0.0.0/8") -> ProxyConfig:
    return parse_proxy_config(ConsoleSettings(url=url, trusted_proxies=proxies))


def create_client(directory: Path, proxy: ProxyConfig, peer: str = "127.0.0.1") -> TestClient:
    app = ConsoleApp(StatusPoller(directory)).app
    app.names = (*LOOPBACK_NAMES, "iot.example")
    app.access = auth.Authenticator(ConsoleUsers(directory), proxy=proxy)
    return TestClient(app, base_url="http://127.0.0.1:8088", follow_redirects=False, client=(peer, 50000))


def sign_in(client: TestClient, headers: dict[str, str], password: str = WORDS) -> Any:
    return client.post("/api/session", json={"name": "anna", "password": password}, headers=headers)


@pytest.mark.parametrize(
    ("peer", "headers", "client"),
    [
        ("127.0.0.1", ["192.0.2.7"], "192.0.2.7"),
        ("127.0.0.1", ["198.51.100.1, 192.0.2.7, 10.1.1.1"], "192.0.2.7"),
        ("127.0.0.1", ["198.51.100.1", "192.0.2.7"], "192.0.2.7"),
        ("::ffff:10.0.0.1", ["192.0.2.7:4711"], "192.0.2.7"),
        ("10.0.0.1", ["[2001:DB8::1]:4711"], "2001:db8::1"),
        ("10.0.0.1", ["192.0.2.7, unknown"], "10.0.0.1"),
        ("10.0.0.1", [], "10.0.0.1"),
        ("127.0.0.2", ["192.0.2.7"], "127.0.0.2"),
    ],
)
def test_client_is_the_last_address_that_a_trusted_proxy_added(peer: str, headers: list[str], client: str) -> None:
    scope = {"client": (peer, 1), "headers": [(b"x-forwarded-for", value.encode()) for value in headers]}
    assert parse().find_client(scope) == client


@pytest.mark.parametrize(("proxies", "status"), [("127.0.0.1", 200), ("10.0.0.1", 429)])
def test_sign_in_limit_counts_forwarded_clients_apart_only_behind_a_trusted_proxy(
    tmp_path: Path, proxies: str, status: int
) -> None:
    set_password(tmp_path, "anna", WORDS)
    with create_client(tmp_path, parse(proxies=proxies)) as client:
        for number in range(auth.FAILURES_MAX):
            headers = FORWARDED | {"x-forwarded-for": f"198.51.100.{number}, 192.0.2.7"}
            assert sign_in(client, headers, "wrong").status_code == 401
        assert sign_in(client, FORWARDED).status_code == 429
        assert sign_in(client, FORWARDED | {"x-forwarded-for": "192.0.2.8"}).status_code == status


@pytest.mark.parametrize("header", ["x-forwarded-for", "x-forwarded-proto", "forwarded", "x-real-ip", "via"])
def test_forwarded_request_does_not_get_the_rights_of_a_local_user(tmp_path: Path, header: str) -> None:
    with create_client(tmp_path, ProxyConfig()) as client:
        assert client.get("/api/me").json()["role"] == "change"
        response = client.get("/api/me", headers={header: "127.0.0.1"})
    assert response.status_code == 403
    assert "edgewater console password NAME" in response.json()["error"]


def test_http_1_0_counts_as_forwarded_because_a_bare_nginx_adds_no_header() -> None:
    assert looks_forwarded({"headers": [], "http_version": "1.0"})
    assert not looks_forwarded({"headers": [], "http_version": "1.1"})


def test_with_a_public_url_even_an_unmarked_local_request_must_sign_in(tmp_path: Path) -> None:
    with create_client(tmp_path, parse(proxies="")) as client:
        assert client.get("/api/me").status_code == 401


def test_peer_that_bypasses_the_proxy_is_refused_and_named(tmp_path: Path) -> None:
    set_password(tmp_path, "anna", WORDS)
    with create_client(tmp_path, parse(), "192.0.2.9") as client:
        response = sign_in(client, FORWARDED)
    assert response.status_code == 403
    assert "if 192.0.2.9 is its proxy, add it to [console] trusted_proxies" in response.text


def test_cookie_follows_the_public_url_and_no_header(tmp_path: Path) -> None:
    set_password(tmp_path, "anna", WORDS)
    with create_client(tmp_path, parse()) as client:
        claims = {"x-forwarded-proto": "http", "x-forwarded-prefix": "/other"}
        for headers in (FORWARDED | claims, {"host": "iot.example"}, {"x-forwarded-for": "192.0.2.7"}):
            assert {"Path=/edge/", "Secure"} <= set(sign_in(client, headers).headers["set-cookie"].split("; "))
        assert "Path=/edge/; Max-Age=0" in client.delete("/api/session", headers=FORWARDED).headers["set-cookie"]
        local_cookie = sign_in(client, {}).headers["set-cookie"]
        assert "Path=/;" in local_cookie
        assert "Secure" not in local_cookie
        assert client.get("/api/me").status_code == 200


def test_consoles_published_at_two_ports_of_one_host_have_different_cookies(tmp_path: Path) -> None:
    headers = [(b"host", b"localhost:9000"), (b"cookie", b"edgewater-8088=inner; edgewater-9000=published")]
    scope = {"path": "/", "headers": headers, "server": ("10.88.0.2", 8088)}
    assert auth.Authenticator(ConsoleUsers(tmp_path))._get_token(scope) == "published"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": "https://iot.example"}, 200),
        ({"origin": "http://iot.example"}, 403),
        ({"origin": "https://iot.example:8443"}, 403),
        ({"origin": "https://other.example", "x-forwarded-host": "other.example"}, 403),
        ({"origin": "null"}, 403),
        ({"sec-fetch-site": "same-site"}, 403),
        ({"host": "other.example", "x-forwarded-host": "iot.example"}, 403),
    ],
)
def test_proxied_request_needs_the_public_origin_and_a_known_host(
    tmp_path: Path, headers: dict[str, str], status: int
) -> None:
    set_password(tmp_path, "anna", WORDS)
    with create_client(tmp_path, parse()) as client:
        assert sign_in(client, FORWARDED | headers).status_code == status


@pytest.mark.parametrize("page", ["", "charts.html?d=a%26b", "a/b.html"])
def test_sign_in_and_the_way_back_stay_below_the_sub_path(tmp_path: Path, page: str) -> None:
    set_password(tmp_path, "anna", WORDS)
    with create_client(tmp_path, parse()) as client:
        location = urljoin(URL + page, client.get(f"/{page}", headers=FORWARDED).headers["location"])
    assert location.startswith(f"{URL}signin.html?")
    assert urljoin(location, parse_qs(urlsplit(location).query)["to"][0]) == URL + page


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("HTTPS://IoT.Example:443/Edge", "https://iot.example/Edge/"),
        ("http://iot.example:8080", "http://iot.example:8080/"),
        ("https://[::1]/a/b/", "https://[::1]/a/b/"),
    ],
)
def test_url_is_normalized_as_browsers_do(text: str, url: str) -> None:
    assert str(parse(text).url) == url


@pytest.mark.parametrize(
    ("url", "proxies", "message"),
    [
        ("iot.example", "", "url is 'iot.example'"),
        ("https://iot.example/a;Domain=example", "", "url is"),
        ("https://iot.example/../", "", "url is"),
        ("https://iot.example:99999", "", "url is"),
        ("https://anna:secret@iot.example", "", "url is"),
        ("", "127.0.0.1", "trusted_proxies needs"),
        (URL, "nginx", "trusted_proxies has 'nginx'"),
        (URL, "0.0.0.0/0", "would trust every client"),
    ],
)
def test_invalid_setting_is_named_before_up_starts(tmp_path: Path, url: str, proxies: str, message: str) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text(f'[console]\nurl = "{url}"\ntrusted_proxies = "{proxies}"\n')
    with pytest.raises(SettingsError, match=message) as raised:
        load_sections(file)
    assert "secret" not in str(raised.value)


def test_up_prints_the_public_url_and_says_if_nobody_can_sign_in(tmp_path: Path) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text(f'[console]\nurl = "{URL}"\n')
    assert "nobody can sign in yet" in format_console_line(8088, tmp_path, "127.0.0.1", file)
    set_password(tmp_path, "anna", WORDS)
    assert format_console_line(8088, tmp_path, "127.0.0.1", file) == f"console {URL}   (at port 8088)"
