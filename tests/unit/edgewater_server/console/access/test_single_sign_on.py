"""Test single sign-on with the real Authlib, against a provider that answers in the place of the network."""

import asyncio
import base64
import time
from urllib.parse import parse_qsl, urlsplit

import httpx2
import pytest
from joserfc import jwt
from joserfc.jwk import ECKey
from starlette.testclient import TestClient

from edgewater.errors import RejectError, SettingsError
from edgewater_server.console.access import auth, single_sign_on
from edgewater_server.console.access.oidc_config import parse_oidc_config
from edgewater_server.console.access.proxy import parse_proxy_config
from edgewater_server.console.access.sessions import SessionStore
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, read_users, remove_user, set_password
from edgewater_server.serving import password_files
from edgewater_server.stack_files.console_settings import ConsoleSettings

URL = "https://console.example/"
ISSUER = "https://id.example/plant"
SETTINGS = {"url": URL, "oidc_issuer": ISSUER, "oidc_client_id": "edgewater", "oidc_client_secret": "secret"}
WORDS = "plum kettle north"
KIM = "kim@example.com"
VERIFIED = {"sub": "1", "email": KIM, "email_verified": True}


class Provider:
    def __init__(self):
        self.key = self.signing_key = ECKey.generate_key(parameters={"kid": "1"})
        self.is_down = False
        self.credentials = None
        self.claims = None
        self.userinfo = {}
        self.metadata = {
            "issuer": ISSUER,
            "id_token_signing_alg_values_supported": ["ES256"],
            "jwks_uri": f"{ISSUER}/jwks",
            **{f"{name}_endpoint": f"{ISSUER}/{name}" for name in ("authorization", "token", "userinfo")},
        }

    async def answer(self, request):
        if self.is_down:
            raise httpx2.ConnectError("connection refused")
        if request.url.path.endswith("/token"):
            self.credentials = base64.b64decode(request.headers["authorization"].removeprefix("Basic "))
        token = {"access_token": "access", "token_type": "Bearer"}
        if self.claims is not None:
            token["id_token"] = jwt.encode({"alg": "ES256", "kid": "1"}, self.claims, self.signing_key)
        documents = {
            "/.well-known/openid-configuration": self.metadata,
            "/jwks": {"keys": [self.key.as_dict(private=False)]},
            "/token": token,
            "/userinfo": self.userinfo,
        }
        return httpx2.Response(200, json=documents[str(request.url).removeprefix(ISSUER)])


class Site:
    def __init__(self, directory, provider, **changes):
        settings = ConsoleSettings(**SETTINGS | changes)
        self.provider = provider
        self.console = ConsoleApp(StatusPoller(directory))
        self.console.app.names = ("console.example",)
        self.console.app.access = auth.Authenticator(
            ConsoleUsers(directory),
            proxy=parse_proxy_config(settings),
            single_sign_on=single_sign_on.SingleSignOn(
                parse_oidc_config(settings, directory / "edgewater.toml"), directory
            ),
        )
        self.client = self.open_browser("192.0.2.1")

    def open_browser(self, address):
        return TestClient(self.console.app, base_url=URL, follow_redirects=False, client=(address, 1))

    def start(self, claims, to=""):
        """Sign in at the provider, and return the address to which it sends the browser back."""
        query = read_query(self.client.get("oidc/start", params={"to": to}))
        assert (query["redirect_uri"], query["code_challenge_method"]) == (f"{URL}oidc/callback", "S256")
        now_s = int(time.time())
        usual = {"iss": ISSUER, "aud": "edgewater", "iat": now_s, "exp": now_s + 600, "nonce": query["nonce"]}
        self.provider.claims = None if claims is None else usual | claims
        return f"oidc/callback?code=code&state={query['state']}"

    def finish(self, callback):
        """Return the name of the user, or the problem for which nobody is signed in."""
        response = self.client.get(callback)
        me = self.client.get("api/me")
        if response.status_code == 200:
            return me.json()["user"]
        assert me.status_code == 401
        return read_query(response)["problem"]

    def sign_in(self, claims):
        self.client.cookies.clear()
        return self.finish(self.start(claims))


def read_query(response):
    return dict(parse_qsl(urlsplit(response.headers["location"]).query))


@pytest.fixture
def provider(monkeypatch):
    provider = Provider()
    monkeypatch.setattr(httpx2.AsyncHTTPTransport, "handle_async_request", provider.answer)
    return provider


@pytest.fixture
def site(tmp_path, provider, monkeypatch):
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    monkeypatch.setattr(auth, "FAILURE_DELAY_S", 0)
    set_password(tmp_path, "admin@example.com", WORDS)
    set_password(tmp_path, KIM, None)
    return Site(tmp_path, provider)


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"email": "other@example.com"}, "unlisted"),
        ({"email": "admin@example.com"}, "unlisted"),
        ({"email": "\N{KELVIN SIGN}im@example.com"}, "unlisted"),
        ({"email_verified": False}, "unverified"),
        ({"email_verified": "false"}, "unverified"),
        ({"email": None, "preferred_username": KIM}, "unverified"),
        ({"aud": "other", "azp": "edgewater"}, "provider"),
        ({"iss": "https://id.example/other"}, "provider"),
        ({"nonce": "other"}, "provider"),
        ({"exp": 1}, "provider"),
    ],
)
def test_wrong_claims_are_refused_and_link_nobody(site, tmp_path, changes, problem):
    users = read_users(tmp_path)
    assert site.sign_in(VERIFIED | changes) == problem
    assert read_users(tmp_path) == users


def test_missing_or_wrongly_signed_id_token_is_refused(site, provider):
    provider.userinfo = VERIFIED
    assert site.sign_in(None) == "provider"
    provider.signing_key = ECKey.generate_key()
    assert site.sign_in(VERIFIED) == "provider"


def test_only_the_linked_subject_counts_until_the_command_is_repeated(site, tmp_path):
    assert site.sign_in(VERIFIED | {"email": KIM.upper()}) == KIM
    assert site.sign_in(VERIFIED | {"email": "married@example.com"}) == KIM
    assert site.sign_in(VERIFIED | {"sub": "2"}) == "unlisted"

    set_password(tmp_path, KIM, None)
    assert site.sign_in(VERIFIED | {"sub": "2"}) == KIM
    assert site.sign_in(VERIFIED) == "unlisted"


def test_userinfo_is_asked_if_the_token_lacks_the_flag(site, provider):
    provider.userinfo = VERIFIED | {"sub": "2"}
    assert site.sign_in({"sub": "1", "email": KIM}) == "provider"
    provider.userinfo = {"sub": "1", "email": KIM}
    assert site.sign_in({"sub": "1", "email": KIM}) == "unverified"
    provider.userinfo = VERIFIED
    assert site.sign_in({"sub": "1", "email": KIM}) == KIM


def test_preferred_username_needs_no_flag_and_does_not_fall_back_to_the_address(site, tmp_path, provider):
    entra = Site(tmp_path, provider, oidc_claim="preferred_username")
    provider.userinfo = VERIFIED
    assert entra.sign_in(VERIFIED) == "unverified"
    assert entra.sign_in({"sub": "1", "preferred_username": KIM}) == KIM


def test_wrong_reused_foreign_or_old_state_is_refused(site, monkeypatch):
    assert site.finish(site.start(VERIFIED) + "x") == "expired"

    callback = site.start(VERIFIED)
    cookie = {"cookie": f"edgewater-oidc={site.client.cookies['edgewater-oidc']}"}
    other_browser = site.open_browser("192.0.2.2")
    assert read_query(other_browser.get(callback))["problem"] == "expired"
    assert site.console.has_pending_work
    assert site.finish(callback) == KIM
    assert not site.console.has_pending_work
    assert read_query(other_browser.get(callback, headers=cookie))["problem"] == "expired"

    site.client.cookies.clear()
    callback = site.start(VERIFIED)
    real_monotonic = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: real_monotonic() + 600)
    assert site.finish(callback) == "expired"


def test_address_with_too_many_flows_displaces_only_its_own(site, monkeypatch):
    monkeypatch.setattr(single_sign_on, "FLOWS_MAX", 3)
    callback = site.start(VERIFIED)
    for _ in range(4):
        site.open_browser("192.0.2.2").get("oidc/start")
    assert len(site.console.app.access.single_sign_on._flows) == 3
    assert site.finish(callback) == KIM


@pytest.mark.parametrize(
    ("to", "expected"),
    [('device.html?id="a"&b', "device.html?id=&quot;a&quot;&amp;b"), ("//other.example/", ""), ("%2e%2e/a.html", "")],
)
def test_return_address_stays_in_the_console(site, to, expected):
    assert f'content="0; url={URL}{expected}"' in site.client.get(site.start(VERIFIED, to)).text


def test_other_issuer_in_the_discovery_is_refused(site, provider):
    provider.metadata["issuer"] = "https://id.example/{tenantid}"
    assert read_query(site.client.get("oidc/start"))["problem"] == "provider"


def test_passwords_work_while_the_provider_is_down(site, provider):
    provider.is_down = True
    assert read_query(site.client.get("oidc/start"))["problem"] == "provider"
    assert site.client.post("api/session", json={"name": "admin@example.com", "password": WORDS}).status_code == 200
    assert site.client.delete("api/session").json() == {}

    provider.is_down = False
    assert site.sign_in(VERIFIED) == KIM


def test_sign_out_says_that_the_session_remains_if_the_provider_cannot_end_it(site):
    site.sign_in(VERIFIED)
    next_page = site.client.delete("api/session").json()["next"]
    assert site.finish(next_page) == "session-remains"


def test_user_with_single_sign_on_has_no_password_anywhere(site, tmp_path):
    name = "admin@example.com"
    marker = set_password(tmp_path, name, None).scrypt
    for password in (WORDS, "", marker):
        assert site.client.post("api/session", json={"name": name, "password": password}).status_code == 401
        assert site.client.get("metrics", auth=(name, password)).status_code == 401
    with pytest.raises(RejectError, match="the password is wrong"):
        asyncio.run(site.console.app.access.sign_in_sql_client("192.0.2.1", name, WORDS))


def test_limit_holds_with_single_sign_on(site, tmp_path):
    set_password(tmp_path, KIM, None, devices="site=oak")
    assert site.sign_in(VERIFIED) == KIM
    assert str(read_users(tmp_path)[KIM].limit) == "site=oak"
    assert site.client.post("api/ask", json={"sql": "SELECT 1"}).status_code == 403


def test_session_ends_after_twelve_hours_and_does_not_return_with_a_revoked_user(site, tmp_path):
    site.sign_in(VERIFIED)
    users, sessions = read_users(tmp_path), SessionStore()
    for token in ("used", "revoked"):
        sessions.create(token, KIM, users, 0)
    assert sessions.find("used", users, 12 * 3600 - 1) is not None
    assert sessions.find("used", users, 12 * 3600) is None

    remove_user(tmp_path, KIM)
    set_password(tmp_path, KIM, None)
    assert site.sign_in(VERIFIED) == KIM
    assert sessions.find("revoked", read_users(tmp_path), 1) is None


@pytest.mark.usefixtures("site")
def test_secret_comes_from_its_file_once_that_exists(provider, tmp_path):
    site = Site(tmp_path, provider, oidc_client_secret="file:oidc.secret")  # noqa: S106 - the name of a file
    assert read_query(site.client.get("oidc/start"))["problem"] == "provider"

    (tmp_path / "oidc.secret").write_text("north\n")
    assert site.sign_in(VERIFIED) == KIM
    assert provider.credentials == b"edgewater:north"


def test_names_that_differ_only_in_case_cannot_both_have_single_sign_on(site, tmp_path):
    with pytest.raises(RejectError, match="ignores case"):
        set_password(tmp_path, KIM.upper(), None)


def test_only_assets_may_be_stored_by_the_browser(site):
    site.sign_in(VERIFIED)
    for path in ("devices.html", "settings.js", "api/me", "oidc/start"):
        assert site.client.get(path).headers["cache-control"] == "no-store"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"url": ""}, r"needs \[console\] url"),
        ({"oidc_client_secret": ""}, r"needs \[console\] oidc_client_secret"),
        ({"oidc_issuer": "http://id.example"}, "write https://"),
        ({"oidc_issuer": f"{ISSUER}/.well-known/openid-configuration"}, "write https://"),
    ],
)
def test_incomplete_or_invalid_settings_are_refused(changes, message):
    with pytest.raises(SettingsError, match=message):
        parse_oidc_config(ConsoleSettings(**SETTINGS | changes))
