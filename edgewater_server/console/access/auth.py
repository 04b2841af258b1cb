"""Authenticate and authorize console requests, and serve the sign-in routes.

    GET    /api/me         returns {"user": name or null, "role": "look" or "change"}, and perhaps "limited": true
    POST   /api/session    sign in with {"name": ..., "password": ...}
    DELETE /api/session    sign out; {"next": address} leads on to the provider of single sign-on
    GET    /oidc/...       see `single_sign_on.py`

A console that never had users serves only this machine and allows everything, except to requests that a local proxy has
forwarded. Otherwise a viewer (stored as `look`) may read and run queries, and everything else needs an editor
(`change`), except that a control may name viewers as its users. Clients of /metrics, /grafana/ and /api/arrow may use
HTTP basic authentication. Their password is verified once, and then they have a session like a browser. Sign-ins and
changes go to the log of `audit.py`.

A limited viewer may use only the routes that `access/routes.py` lists for them, however they have signed in. The app
finds their selector in `scope["limit"]`, which is None for other users.

Limits: passwords are verified one at a time, outside the event loop. A wrong password is followed by a delay of
FAILURE_DELAY_S. At most WAITING_MAX sign-ins may wait, and each address may fail FAILURES_MAX times a minute.
"""

import asyncio
import base64
import binascii
import hashlib
import hmac
import json
import secrets
import time
import zlib
from functools import partial
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

import msgspec

from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater_server.console.asgi_types import App, Message, Receive, Send
from edgewater_server.console.json_response import send_json
from edgewater_server.console.users import NO_USERS_LEFT, ConsoleUser, ConsoleUsers, Role, verify_password
from edgewater_server.fleet.ca.rate_limit import FailureRateLimiter

from .audit import AuditLog
from .cookies import format_cookie, read_cookie
from .oidc_problems import Problem, SignOnError
from .proxy import ProxyConfig, looks_forwarded
from .routes import Audience, get_audience
from .sessions import ConsoleSession, SessionStore, get_lifetime_s
from .single_sign_on import SIGN_OUT_PATH, SingleSignOn, Visit

FAILURES_MAX = 10
WAITING_MAX = 8
FAILURE_DELAY_S = 0.5
BODY_BYTES_MAX = 4096
_REQUIRED_ROLES: dict[Audience, Role | Literal[""]] = {
    Audience.PUBLIC: "",
    Audience.LIMITED: "look",
    Audience.VIEWER: "look",
    Audience.EDITOR: "change",
}
_ANYBODY = ConsoleUser("change", "")
"""The user of a console that needs no sign-in."""
_LIMITED = "this account can only view and download the data of its own devices in the console"
_FORWARDED_WITHOUT_USERS = (
    "this request came through a proxy, and the console has no users; run `edgewater console password NAME`, and set "
    "[console] url and trusted_proxies"
)


def get_required_role(method: str, path: str) -> Role | Literal[""]:
    """Return the role that a request needs: "look", "change", or "" for a public path."""
    return _REQUIRED_ROLES[get_audience(method, path)]


def _allows_basic_auth(path: str) -> bool:
    return path in ("/metrics", "/api/arrow") or path.startswith("/grafana/")


def _has_basic_auth(scope: Message) -> bool:
    return _allows_basic_auth(scope["path"]) and bool(_get_header(scope, b"authorization"))


class _Credentials(msgspec.Struct):
    name: str
    password: str


class Authenticator:
    """Enforces sign-in and roles. `elsewhere` means that other machines can connect, so sign-in is always required.

    The sessions of browsers are stored in `session_file`. Those of programs never are, since their tokens derive from
    passwords.
    """

    def __init__(
        self,
        users: ConsoleUsers | None = None,
        *,
        elsewhere: bool = False,
        proxy: ProxyConfig | None = None,
        session_file: Path | None = None,
        single_sign_on: SingleSignOn | None = None,
    ) -> None:
        self.single_sign_on = single_sign_on
        self.proxy = proxy or ProxyConfig()
        self._users = users or ConsoleUsers()
        self._elsewhere = elsewhere or self.proxy.url is not None
        self._sessions = SessionStore(session_file)
        self._secret = secrets.token_bytes(32)
        self._attempts = FailureRateLimiter(FAILURES_MAX)
        self._checking = asyncio.Lock()
        self._waiting = 0
        self._audit = AuditLog()

    async def __call__(self, app: App, scope: Message, receive: Receive, send: Send) -> None:
        """Pass an authorized request to `app`. Respond directly to rejected requests and to the sign-in routes."""
        if not self._users.get_current() and looks_forwarded(scope):
            await _send_error(scope, send, 403, _FORWARDED_WITHOUT_USERS)
            return
        path = scope["path"]
        token = self._get_token(scope)
        if self.single_sign_on is not None and self.single_sign_on.serves(scope):
            start_session = partial(self._start_sso_session, scope)
            visit = Visit(self.proxy.find_client(scope), token, start_session, self._audit.record_refusal)
            await self.single_sign_on.serve(scope, send, visit)
            return

        try:
            if path == "/api/session":
                await self._handle_session_request(scope, receive, send, token)
                return
            account = self._find_user(token) or await self._authenticate_basic(scope, token)
        except EdgewaterError as error:
            await _send_error(scope, send, 429 if isinstance(error, RetryError) else 401, str(error))
            return

        if account is not None:
            await self._serve_user(app, scope, receive, send, token, account)
        elif not get_required_role(scope["method"], path):
            await app(scope, receive, send)
        elif path == "/" or path.endswith(".html"):
            await send_json(send, 303, {}, ("location", _format_sign_in_location(scope)))
        else:
            await _send_error(scope, send, 401, self._explain_refusal("sign in first"))

    async def _serve_user(
        self, app: App, scope: Message, receive: Receive, send: Send, token: str, account: ConsoleUser
    ) -> None:
        """Serve a client that has signed in, or that does not need to."""
        if mark_signed_in := scope.get("state", {}).get("mark_signed_in"):
            mark_signed_in()

        session = self._get_session(token)
        user = scope["user"] = session.name if session else "somebody at the console"
        scope["limit"] = account.limit
        scope["is_editor"] = account.role == "change"
        address = self.proxy.find_client(scope)
        if session and _has_basic_auth(scope):
            self._audit.record_sign_in(user, address, "program")

        method, path = scope["method"], scope["path"]
        audience = get_audience(method, path)
        needs_editor = audience is Audience.EDITOR
        if account.limit is not None and audience > Audience.LIMITED:
            self._audit.record_refusal(f"{user} at {address}: {method} {path} was refused to a limited viewer")
            await _refuse_limited_viewer(scope, send)
        elif needs_editor and not scope["is_editor"]:
            self._audit.record_refusal(f"{user} at {address}: {method} {path} was refused to a viewer")
            await _send_error(scope, send, 403, "viewers cannot make changes; ask an editor")
        elif path == "/api/me":
            await send_json(send, 200, _describe_user(session, account))
        elif needs_editor or (method == "POST" and path.startswith("/api/do/")):
            await self._audit.serve_change(app, scope, receive, self._wrap_send(token, send), address)
        else:
            await app(scope, receive, self._wrap_send(token, send))

    def _explain_refusal(self, usual_reason: str) -> str:
        return NO_USERS_LEFT if self._users.has_had_users() and not self._users.get_current() else usual_reason

    # Identifying the user

    def _get_token(self, scope: Message) -> str:
        """Return the request's session token: its cookie, or an HMAC of its basic authentication header."""
        if _has_basic_auth(scope):
            # An address that is locked out must not be able to go on guessing against the sessions of others.
            credentials = f"{self.proxy.find_client(scope)} {_get_header(scope, b'authorization')}"
            return hmac.new(self._secret, credentials.encode(), hashlib.sha256).hexdigest()
        return read_cookie(scope, self._get_cookie_name(scope))

    def _get_session(self, token: str) -> ConsoleSession | None:
        return self._sessions.find(token, self._users.get_current(), time.time())

    def _find_user(self, token: str) -> ConsoleUser | None:
        if not self._elsewhere and not self._users.has_had_users():
            return _ANYBODY
        session = self._get_session(token)
        return self._get_user(session) if session else None

    def _get_user(self, session: ConsoleSession) -> ConsoleUser:
        """Return the user of a session. Raise RejectError if the user has been removed in the meantime."""
        user = self._users.get_current().get(session.name)
        if user is None:
            raise RejectError("the name or the password is wrong")
        return user

    async def _authenticate_basic(self, scope: Message, token: str) -> ConsoleUser | None:
        """Return the user of the request's basic authentication, if it has any. Raise as `_start_session`."""
        scheme, _, encoded = _get_header(scope, b"authorization").partition(" ")
        if not _allows_basic_auth(scope["path"]) or scheme.lower() != "basic":
            return None
        try:
            name, _, password = base64.b64decode(encoded, validate=True).decode().partition(":")
        except binascii.Error, UnicodeDecodeError:
            return None
        await self._start_session("program", self.proxy.find_client(scope), name, password, token)
        return self._find_user(token)

    async def sign_in_sql_client(self, address: str, name: str, password: str) -> ConsoleUser:
        """Return the user of a connection to the PostgreSQL port.

        Raise as `_start_session`, and RejectError for a limited viewer.
        """
        token = hmac.new(self._secret, json.dumps(["sql", name, password]).encode(), hashlib.sha256).hexdigest()
        # An address that is locked out must not be able to go on guessing against the sessions.
        session = self._get_session(token) if self._attempts.is_allowed(f"SQL {address}", time.monotonic()) else None
        user = self._get_user(session or await self._start_session("SQL", address, name, password, token))
        if user.limit is not None:
            self._audit.record_refusal(f"{name} at {address}: SQL was refused to a limited viewer")
            raise RejectError(_LIMITED)

        self._audit.record_sign_in(name, address, "SQL")
        return user

    async def _start_session(self, kind: str, address: str, name: str, password: str, token: str) -> ConsoleSession:
        """Verify the password and return a new session.

        Raises:
            RejectError: the name or the password is wrong.
            RetryError: too many attempts have failed or are waiting.
        """
        # Programs and browsers are counted separately, so a program with an old password cannot lock out the users at
        # its address.
        client = f"{kind} {address}"
        if self._waiting >= WAITING_MAX:
            self._audit.record_refusal(f"login failed for {client}: too many sign-ins are in progress")
            raise RetryError("too many sign-ins are in progress; try again in a few seconds")

        self._waiting += 1
        try:
            async with self._checking:
                if not self._attempts.is_allowed(client, time.monotonic()):
                    self._audit.record_refusal(f"login failed for {client}: too many wrong passwords")
                    raise RetryError("too many wrong passwords came from this address; wait a minute")
                users = self._users.get_current()
                if await asyncio.to_thread(verify_password, password, users.get(name)):
                    return self._sessions.create(token, name, users, time.time(), is_stored=kind == "browser")

                self._attempts.record_failure(client, time.monotonic())
                self._audit.record_refusal(f"login failed for {client}: {_explain_failure(name, users.get(name))}")
                await asyncio.sleep(FAILURE_DELAY_S)
        finally:
            self._waiting -= 1
        raise RejectError(self._explain_refusal("the name or the password is wrong"))

    # Signing in and out

    async def _handle_session_request(self, scope: Message, receive: Receive, send: Send, token: str) -> None:
        address = self.proxy.find_client(scope)
        if scope["method"] == "DELETE":
            await self._sign_out(scope, send, token)
            return
        if scope["method"] != "POST":
            await send_json(send, 405, {"error": "POST signs in, DELETE signs out"})
            return
        credentials = await _read_credentials(receive)
        if credentials is None:
            await send_json(send, 400, {"error": 'to sign in send JSON: {"name": ..., "password": ...}'})
            return

        new_token = secrets.token_urlsafe(32)
        name = credentials.name.strip()  # A phone's keyboard adds a space to a word that it completes.
        session = await self._start_session("browser", address, name, credentials.password, new_token)
        self._sessions.end(token)
        self._audit.record_sign_in(session.name, address, "browser")
        user = self._get_user(session)
        cookie = self._format_cookie(scope, new_token, int(get_lifetime_s(user)))
        await send_json(send, 200, _describe_user(session, user), ("set-cookie", cookie))

    def _start_sso_session(self, scope: Message, name: str, user: ConsoleUser, earlier_token: str) -> str:
        """Return the cookie of a new session. If the record is no longer `user`, that session is never valid."""
        try:
            self._sessions.end(earlier_token)
        except RetryError as error:
            raise SignOnError(Problem.SERVER, str(error)) from None

        token = secrets.token_urlsafe(32)
        self._sessions.create(token, name, {**self._users.get_current(), name: user}, time.time(), is_stored=True)
        self._audit.record_sign_in(name, self.proxy.find_client(scope), "single sign-on")
        return self._format_cookie(scope, token, int(get_lifetime_s(user)))

    async def _sign_out(self, scope: Message, send: Send, token: str) -> None:
        session = self._get_session(token)
        user = self._users.get_current().get(session.name) if session else None
        self._sessions.end(token)
        if session:
            self._audit.record_sign_out(session.name, self.proxy.find_client(scope))

        # The provider's session can outlast ours, and would give the browser's next user the account with one click.
        needs_provider = self.single_sign_on is not None and (user is None or user.has_sso)
        document = {"next": SIGN_OUT_PATH} if needs_provider else {}
        await send_json(send, 200, document, ("set-cookie", self._format_cookie(scope, "", 0)))

    def _format_cookie(self, scope: Message, token: str, life_s: int) -> str:
        url = self.proxy.find_public_url(scope)
        path = "/" if url is None else url.path
        is_secure = scope["scheme"] == "https" or (url is not None and url.scheme == "https")
        return format_cookie(self._get_cookie_name(scope), token, path, life_s, "Strict", is_secure=is_secure)

    def _get_cookie_name(self, scope: Message) -> str:
        """Return a name that is unique on the host, because browsers send a cookie to all its ports and sub-paths."""
        if (url := self.proxy.find_public_url(scope)) is not None:
            return f"edgewater-{zlib.crc32(str(url).encode()):08x}"
        # A container or a tunnel may publish the console at another port than the one that it listens on.
        port = _get_header(scope, b"host").rpartition(":")[2]
        return f"edgewater-{port if port.isdecimal() else (scope.get('server') or ('', ''))[1]}"

    def _wrap_send(self, token: str, send: Send) -> Send:
        """Wrap `send` so that an event stream is closed when its session ends."""
        is_event_stream = is_closed = False

        async def checked_send(message: Message) -> None:
            nonlocal is_event_stream, is_closed
            if message["type"] == "http.response.start":
                is_event_stream = any(value.startswith(b"text/event-stream") for _, value in message.get("headers", ()))
            elif is_event_stream and not is_closed and self._find_user(token) is None:
                is_closed = True
                await send({"type": "http.response.body", "body": b""})
            if not is_closed:
                await send(message)

        return checked_send


def _explain_failure(name: str, user: ConsoleUser | None) -> str:
    if user is None:
        return "unknown name"  # It may be a password that was typed into the wrong field.
    return f"{name} has single sign-on, and no password" if user.has_sso else f"wrong password for {name}"


def _describe_user(session: ConsoleSession | None, user: ConsoleUser) -> dict[str, Any]:
    document: dict[str, Any] = {"user": session and session.name, "role": user.role}
    if user.limit is not None:
        document["limited"] = True
    return document


async def _refuse_limited_viewer(scope: Message, send: Send) -> None:
    if scope["method"] == "GET" and scope["path"].endswith(".html"):
        await send_json(send, 303, {}, ("location", "./"))
    else:
        await _send_error(scope, send, 403, _LIMITED)


def _get_header(scope: Message, header_name: bytes) -> str:
    return next((value.decode("latin-1") for name, value in scope["headers"] if name.lower() == header_name), "")


def _format_sign_in_location(scope: Message) -> str:
    """Return the address of the sign-in page and the way back, both relative, so that they stay below a sub-path."""
    target = b"." + scope["raw_path"] + (b"?" + scope["query_string"] if scope["query_string"] else b"")
    to_root = "../" * (scope["raw_path"].count(b"/") - 1)
    return f"{to_root}signin.html?to={quote(target, safe='')}"


async def _read_credentials(receive: Receive) -> _Credentials | None:
    body = b""
    more = True
    while more and len(body) <= BODY_BYTES_MAX:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body", False)
    try:
        return None if more else msgspec.json.decode(body, type=prepare_type(_Credentials))
    except DECODE_ERRORS:
        return None


async def _send_error(scope: Message, send: Send, status: int, message: str) -> None:
    should_challenge = status == 401 and _allows_basic_auth(scope["path"])
    headers = [("www-authenticate", 'Basic realm="Edgewater", charset="UTF-8"')] if should_challenge else []
    await send_json(send, status, {"error": message}, *headers)
