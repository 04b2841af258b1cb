"""Serve the routes of single sign-on with OpenID Connect.

    GET /oidc/start       go to the provider; ?to= is the page to return to
    GET /oidc/callback    the provider sends the browser back here; /api/ would refuse that cross-site request
    GET /oidc/signout     go on to end the session at the provider

Guarantees: all addresses derive from the setting `url`. A flow works once, and only in the browser that started it.

Limits: at most FLOWS_MAX flows are pending, in memory and for FLOW_LIFETIME_S. A browser has one at a time.
"""

import asyncio
import html
import re
import secrets
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qs, urlencode

from edgewater.errors import EdgewaterError, RejectError
from edgewater_server.console.asgi_types import Message, Send
from edgewater_server.console.json_response import send_json
from edgewater_server.console.users import ConsoleUser, link_identity

from .cookies import format_cookie, read_cookie
from .oidc_config import OidcConfig
from .oidc_problems import Problem, SignOnError

if TYPE_CHECKING:
    from .oidc_client import OidcClient

FLOWS_MAX = 1000
FLOW_LIFETIME_S = 600
START_PATH = "oidc/start"
SIGN_OUT_PATH = "oidc/signout"
_CALLBACK_PATH = "oidc/callback"
_FLOW_COOKIE = "edgewater-oidc"
_PAGE = re.compile(r"(?:[a-z]+\.html)?(?:[?#][!-~]{0,4000})?")
_SIGNED_IN_PAGE = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="color-scheme" content="light dark">
<meta http-equiv="refresh" content="0; url={url}">
<title>Signed in - Edgewater</title>
<a href="{url}">Continue</a>
</html>
"""


@dataclass(frozen=True, slots=True)
class Visit:
    """What `Authenticator` knows about a request, and does for it.

    `start_session` takes a user's name and record and the token of the session to replace. It returns a cookie.
    """

    address: str
    token: str
    start_session: Callable[[str, ConsoleUser, str], str]
    record_refusal: Callable[[str], None]


@dataclass(frozen=True, slots=True)
class _Flow:
    address: str
    page: str
    earlier_token: str  # The callback is cross-site, so it lacks the session cookie.
    expires_s: float
    session: dict[str, Any] = field(default_factory=dict)


class SingleSignOn:
    """Signs in the users of `directory` who have single sign-on. Use it only in the event loop."""

    def __init__(self, config: OidcConfig, directory: Path) -> None:
        self._config = config
        self._directory = directory
        self._client: OidcClient | None = None
        self._flows: dict[str, _Flow] = {}
        self.start_url = f"{config.url}{START_PATH}"

    @property
    def has_pending_flows(self) -> bool:
        """Whether somebody may be at the provider, and could not finish if the process ended now."""
        now_s = time.monotonic()
        return any(flow.expires_s > now_s for flow in self._flows.values())

    def serves(self, scope: Message) -> bool:
        """Return True if the request is for one of the routes."""
        return scope["method"] == "GET" and scope["path"][1:] in (START_PATH, _CALLBACK_PATH, SIGN_OUT_PATH)

    async def serve(self, scope: Message, send: Send, visit: Visit) -> None:
        """Answer a request to one of the routes. A failure leads to the sign-in page."""
        path = scope["path"][1:]
        if path == SIGN_OUT_PATH:
            await self._sign_out(send, visit)
            return

        flow = self._take_flow(scope)
        if path == START_PATH:
            flow = _Flow(visit.address, _read_page(scope), visit.token, time.monotonic() + FLOW_LIFETIME_S)
        try:
            if flow is None:
                raise SignOnError(Problem.EXPIRED, "this browser has no pending sign-in")
            step = self._start if path == START_PATH else self._finish
            await step({**scope, "session": flow.session}, send, visit, flow)
        except SignOnError as error:
            visit.record_refusal(f"login failed for single sign-on {visit.address}: {error}")
            await self._show_problem(send, error.problem, flow.page if flow else "")

    async def _start(self, scope: Message, send: Send, _: Visit, flow: _Flow) -> None:
        location = await (await self._load_client()).start(scope)
        cookie = self._format_flow_cookie(self._add_flow(flow), FLOW_LIFETIME_S)
        await send_json(send, 303, {}, ("location", location), ("set-cookie", cookie))

    async def _finish(self, scope: Message, send: Send, visit: Visit, flow: _Flow) -> None:
        subject, claimed_name = await (await self._load_client()).finish(scope)
        try:
            name, user = await asyncio.to_thread(
                link_identity, self._directory, self._config.issuer, subject, claimed_name
            )
        except RejectError as error:
            if claimed_name is None:
                message = f"the provider sent no verified {self._config.claim} for the subject {subject}"
                raise SignOnError(Problem.UNVERIFIED, message) from None
            raise SignOnError(Problem.UNLISTED, str(error)) from None
        except (EdgewaterError, OSError) as error:
            raise SignOnError(Problem.SERVER, f"the users cannot be read or written: {error}") from None

        # After a redirect, the browser would withhold the Strict session cookie. After a page's refresh, it sends it.
        body = _SIGNED_IN_PAGE.format(url=html.escape(f"{self._config.url}{flow.page}")).encode()
        cookies = (visit.start_session(name, user, flow.earlier_token), self._format_flow_cookie("", 0))
        headers = [(b"content-type", b"text/html; charset=utf-8"), (b"content-length", b"%d" % len(body))]
        headers += [(b"set-cookie", cookie.encode()) for cookie in cookies]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _sign_out(self, send: Send, visit: Visit) -> None:
        try:
            location = await (await self._load_client()).find_sign_out_url()
        except SignOnError as error:
            visit.record_refusal(f"the sign-out of {visit.address} at the provider failed: {error}")
            location = None

        if location is None:
            await self._show_problem(send, Problem.SESSION_REMAINS, "")
        else:
            await send_json(send, 303, {}, ("location", location))

    async def _show_problem(self, send: Send, problem: Problem, page: str) -> None:
        query = urlencode({"problem": problem, "to": page} if page else {"problem": problem})
        await send_json(send, 303, {}, ("location", f"{self._config.url}signin.html?{query}"))

    async def _load_client(self) -> OidcClient:
        if self._client is None:
            self._client = await asyncio.to_thread(_create_client, self._config)  # The import would hold up the loop.
        return self._client

    def _add_flow(self, flow: _Flow) -> str:
        """Return the new flow's key. An address that starts very many flows displaces only its own."""
        now_s = time.monotonic()
        self._flows = {key: other for key, other in self._flows.items() if other.expires_s > now_s}
        if len(self._flows) >= FLOWS_MAX:
            [(busiest, _)] = Counter(other.address for other in self._flows.values()).most_common(1)
            del self._flows[next(key for key, other in self._flows.items() if other.address == busiest)]

        key = secrets.token_urlsafe(32)
        self._flows[key] = flow
        return key

    def _take_flow(self, scope: Message) -> _Flow | None:
        flow = self._flows.pop(read_cookie(scope, _FLOW_COOKIE), None)
        return flow if flow is not None and flow.expires_s > time.monotonic() else None

    def _format_flow_cookie(self, key: str, life_s: int) -> str:
        url = self._config.url
        return format_cookie(_FLOW_COOKIE, key, f"{url.path}oidc/", life_s, "Lax", is_secure=url.scheme == "https")


def _create_client(config: OidcConfig) -> OidcClient:
    from .oidc_client import OidcClient

    return OidcClient(config)


def _read_page(scope: Message) -> str:
    """Return the page to return to, relative to `url`. Anything else becomes the first page."""
    page = parse_qs(scope["query_string"].decode("latin-1")).get("to", [""])[0]
    return page if _PAGE.fullmatch(page) else ""
