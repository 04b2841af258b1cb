"""Who may do what in the console, and the addresses by which people sign in and out.

    GET    /api/me         {"user": name or null, "role": "look" or "change"}
    POST   /api/session    {"name": ..., "password": ...}: sign in
    DELETE /api/session    sign out

Without users the console serves this machine alone, and everybody there may do everything. Otherwise `look` may read
and ask, and all else needs `change`. Programs that read /metrics and /grafana/ may send name and password with each
request (HTTP basic authentication); the password is checked once, then they have a session like everybody.

**Bounds**: passwords are checked one at a time, beside the event loop; PAUSE_S passes after a wrong one, WAITING_MAX
wait, and FAILURES_MAX wrong ones in a minute may come from one address.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import hashlib
import hmac
import json
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any
from urllib.parse import quote

import msgspec

from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.protocol.decode_errors import UNREADABLE
from edgewater_server.ca.rate_limit import Attempts

from .sessions import LIFE_S, Session, Sessions
from .users import Users, fits

__all__ = ["Access", "role_needed"]

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]

FAILURES_MAX = 10
WAITING_MAX = 8
PAUSE_S = 0.5
BODY_BYTES_MAX = 4096
_SIGN_IN = "/signin.html"
_OPEN = {_SIGN_IN, "/signin.js", "/console.css", "/theme.js", "/icon.svg"}
_QUESTIONS = {"/api/ask", "/api/csv"}

log = logging.getLogger("edgewater.console")


def role_needed(method: str, path: str) -> str:
    """`look`, `change`, or nothing for what everybody may see."""
    if method in ("GET", "HEAD"):
        return "" if path in _OPEN else "look"
    return "look" if method == "POST" and path in _QUESTIONS else "change"


def _for_programs(path: str) -> bool:
    return path == "/metrics" or path.startswith("/grafana/")


class _Credentials(msgspec.Struct):
    name: str
    password: str


class Access:
    """To a console with `users`; one that other machines reach is `elsewhere`, and never open."""

    def __init__(self, users: Users | None = None, *, elsewhere: bool = False) -> None:
        self._users = users or Users()
        self._elsewhere = elsewhere
        self._sessions = Sessions()
        self._secret = secrets.token_bytes(32)
        self._attempts = Attempts(FAILURES_MAX)
        self._checking = asyncio.Lock()
        self._waiting = 0

    async def __call__(self, app: App, scope: Message, receive: Receive, send: Send) -> None:
        """Answer a request, or have `app` do so."""
        path, token = scope["path"], self._token(scope)
        try:
            if path == "/api/session":
                await self._signs(scope, receive, send, token)
                return
            role = self._role(token) or await self._program(scope, token)
        except EdgewaterError as error:
            await _refuse(scope, send, 429 if isinstance(error, RetryError) else 401, str(error))
            return
        needed = role_needed(scope["method"], path)
        if needed and not role:
            if path == "/" or path.endswith(".html"):
                asked = scope["raw_path"] + (b"?" + scope["query_string"] if scope["query_string"] else b"")
                there = f"{_SIGN_IN}?to={quote(asked, safe='')}"
                await _answer(send, 303, {}, ("location", there))
            else:
                await _refuse(scope, send, 401, "sign in first")
        elif needed == "change" and role != "change":
            await _refuse(scope, send, 403, "you may look here, not change anything")
        elif path == "/api/me":
            session = self._session(token)
            await _answer(send, 200, {"user": session and session.name, "role": role})
        else:
            session = self._session(token)
            scope["user"] = session.name if session else "somebody at the console"
            await app(scope, receive, self._while_signed_in(token, send) if needed else send)

    # Who it is

    def _token(self, scope: Message) -> str:
        """Of the session that a request belongs to."""
        credentials = _header(scope, b"authorization")
        if _for_programs(scope["path"]) and credentials:
            return hmac.new(self._secret, credentials.encode("latin-1"), hashlib.sha256).hexdigest()
        cookies = (one.strip().partition("=") for one in _header(scope, b"cookie").split(";"))
        return next((value for name, _, value in cookies if name == _cookie(scope)), "")

    def _session(self, token: str) -> Session | None:
        return self._sessions.find(token, self._users.now(), time.monotonic())

    def _role(self, token: str) -> str:
        if not self._elsewhere and not self._users.now():
            return "change"
        session = self._session(token)
        return session.user.role if session else ""

    async def _program(self, scope: Message, token: str) -> str:
        """The role of a program that shows a password. RejectError, RetryError: as `_checked`."""
        kind, _, coded = _header(scope, b"authorization").partition(" ")
        if not _for_programs(scope["path"]) or kind.lower() != "basic":
            return ""
        try:
            name, _, password = base64.b64decode(coded, validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError):
            return ""
        return (await self._checked(scope, "program", name, password, token)).user.role

    async def _checked(self, scope: Message, kind: str, name: str, password: str, token: str) -> Session:
        """A new session. RejectError: the password is wrong, or the name. RetryError: too many were."""
        # A program that goes on with an old password keeps nobody at its address from signing in.
        who = f"{kind} {(scope['client'] or [''])[0]}"
        if self._waiting >= WAITING_MAX:
            raise RetryError("too many sign in at this moment; try again in a few seconds")
        self._waiting += 1
        try:
            async with self._checking:
                if not self._attempts.allowed(who, time.monotonic()):
                    raise RetryError("too many wrong passwords came from this address; wait a minute")
                users = self._users.now()
                if await asyncio.to_thread(fits, password, users.get(name)):
                    return self._sessions.begin(token, name, users, time.monotonic())
                self._attempts.failed(who, time.monotonic())
                log.warning("%s came with a wrong name or password", who)
                await asyncio.sleep(PAUSE_S)
        finally:
            self._waiting -= 1
        raise RejectError("the name or the password is wrong")

    # Signing in and out

    async def _signs(self, scope: Message, receive: Receive, send: Send, token: str) -> None:
        if scope["method"] == "DELETE":
            self._sessions.end(token)
            await _answer(send, 200, {}, ("set-cookie", _set_cookie(scope, "", 0)))
            return
        if scope["method"] != "POST":
            await _answer(send, 405, {"error": "POST signs in, DELETE signs out"})
            return
        found = await _credentials(receive)
        if found is None:
            await _answer(send, 400, {"error": 'to sign in send JSON: {"name": ..., "password": ...}'})
            return
        new = secrets.token_urlsafe(32)
        session = await self._checked(scope, "browser", found.name, found.password, new)
        self._sessions.end(token)
        cookie = _set_cookie(scope, new, int(LIFE_S))
        await _answer(send, 200, {"user": session.name, "role": session.user.role}, ("set-cookie", cookie))

    def _while_signed_in(self, token: str, send: Send) -> Send:
        """Events, which go on without an end, end with the session."""
        events = over = False

        async def sent(message: Message) -> None:
            nonlocal events, over
            if message["type"] == "http.response.start":
                events = any(value.startswith(b"text/event-stream") for _, value in message.get("headers", ()))
            elif events and not over and not self._role(token):
                over = True
                await send({"type": "http.response.body", "body": b""})
            if not over:
                await send(message)

        return sent


def _header(scope: Message, wanted: bytes) -> str:
    return next((value.decode("latin-1") for name, value in scope["headers"] if name.lower() == wanted), "")


def _cookie(scope: Message) -> str:
    """Browsers send cookies to all ports of a host: two consoles there must not take each other's."""
    return f"edgewater-{(scope.get('server') or ('', ''))[1]}"


def _set_cookie(scope: Message, token: str, life_s: int) -> str:
    secure = "; Secure" if scope["scheme"] == "https" else ""
    return f"{_cookie(scope)}={token}; Path=/; Max-Age={life_s}; HttpOnly; SameSite=Strict{secure}"


async def _credentials(receive: Receive) -> _Credentials | None:
    body, more = b"", True
    while more and len(body) <= BODY_BYTES_MAX:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body", False)
    try:
        return None if more else msgspec.json.decode(body, type=_Credentials)
    except UNREADABLE:
        return None


async def _refuse(scope: Message, send: Send, status: int, why: str) -> None:
    asks = status == 401 and _for_programs(scope["path"])
    headers = [("www-authenticate", 'Basic realm="Edgewater", charset="UTF-8"')] if asks else []
    await _answer(send, status, {"error": why}, *headers)


async def _answer(send: Send, status: int, document: dict[str, Any], *headers: tuple[str, str]) -> None:
    body = json.dumps(document).encode()
    all_headers = [("content-type", "application/json"), ("content-length", str(len(body))), *headers]
    await send(
        {
            "type": "http.response.start",
            "status": status,
            "headers": [(name.encode(), value.encode("latin-1")) for name, value in all_headers],
        }
    )
    await send({"type": "http.response.body", "body": body})
