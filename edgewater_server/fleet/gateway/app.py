"""The gateway's HTTP interface, as an ASGI app.

    /f/NAME/...             call a function on any device
    /d/DEVICE/f/NAME/...    call it on one device
    /site/SITE/f/NAME/...   call it on any device of a site
    /calls/ID               list the caller's own calls with that trace id
    /runs/DEVICE/NAME       identify the function's current process, as the header Edgewater-Run of a call does

Limits: `calls_max` concurrent calls, and a history of HISTORY_MAX finished calls. The size limits of headers and bodies
are in `edgewater/protocol/call_messages.py`.
"""

import asyncio
import math
import re
import secrets
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import parse_qs, unquote

from msgspec.structs import replace

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.call_messages import (
    BODY_BYTES_MAX,
    HEAD_BYTES_MAX,
    Call,
    Reply,
    encode,
    error_reply,
    json_reply,
)
from edgewater.protocol.fixed_phrases import format_no_call_rule
from edgewater.protocol.http_headers import combine_headers, remove_hop_headers
from edgewater.protocol.names import check_device, check_function
from edgewater.system.network.listen_addresses import is_loopback

from .call_rules import LOCAL, CallRule, find_call_rule
from .router import CallRequest, CallRouter
from .sites import SiteDirectory

HISTORY_MAX = 10_000
_Message = dict[str, Any]
_ROUTE = re.compile(r"((?:/d/([^/]+)|/site/([^/]+))?/f/([^/]+))(/.*)?")
_RUN_ROUTE = re.compile(r"/runs/([^/]+)/([^/]+)")
_ALARM = re.compile(r"([0-9]{1,15}) (start|repeat|end) (\S+)")
_TRACEPARENT = re.compile(r"00-(?!0{32})([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")
_GATEWAY_HEADERS = re.compile(r"(?i)expect|content-length|date|edgewater-.*")
"""Headers that the gateway handles or sets itself."""
_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_VALUE = re.compile(r"[\t\x20-\x7e\x80-\xff]*")
_CONSOLE_COOKIE = re.compile(r"\s*edgewater-\d")
"""Cookies are shared across ports, so browsers send the console's cookies here too. Devices must not get them."""


class _RequestRejectedError(Exception):
    """The gateway rejects a request. The arguments are the HTTP status and the reason."""


class GatewayApp:
    """The ASGI app. With `certificates`, callers are identified by client certificate. Without, they must be local."""

    def __init__(self, router: CallRouter, sites: SiteDirectory, calls_max: int, *, certificates: bool) -> None:
        self._router = router
        self._sites = sites
        self._calls_max = calls_max
        self._certificates = certificates
        self._in_flight = 0
        self.rules: list[CallRule] = []
        self.finished_calls: deque[dict[str, Any]] = deque(maxlen=HISTORY_MAX)
        self.outcomes = Counter[str]()

    async def __call__(
        self, scope: _Message, receive: Callable[[], Awaitable[_Message]], send: Callable[[_Message], Awaitable[None]]
    ) -> None:
        """Handle one HTTP request."""
        started_s = time.monotonic()
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
        traceparent = _TRACEPARENT.fullmatch(combine_headers(headers).get("traceparent", ""))
        trace = traceparent[1] if traceparent else secrets.token_hex(16)
        caller = (scope["state"]["certificate"] or "") if self._certificates else LOCAL
        route: list[tuple[str, str, float]] = []
        request = None
        self._in_flight += 1
        try:
            self._check_request(headers)
            if scope["path"].startswith("/calls/"):
                key = scope["path"].removeprefix("/calls/"), caller
                reply = json_reply("", [call for call in self.finished_calls if (call["id"], call["caller"]) == key])
            elif match := _RUN_ROUTE.fullmatch(scope["path"]):
                device, function = match.groups()
                rule = _require_rule(self.rules, caller, function, device)
                request = CallRequest(Call(function), rule, started_s + rule.timeout_s, device)
                reply = await self._router.read_run(request)
            else:
                request = _parse_request(scope, headers, caller, self.rules)
                route = request.route
                await self._complete_request(request, trace, receive)
                reply = await self._router.call(request)
        except _RequestRejectedError as refusal:
            reply = error_reply("", "refused", *refusal.args)
        except RejectError as error:
            reply = error_reply("", "refused", 400, str(error))
        except asyncio.CancelledError:
            reply = error_reply("", "unknown", 502, "the gateway is shutting down; the call may have run")
        finally:
            self._in_flight -= 1
        if _ROUTE.match(scope["path"]):
            self.outcomes[reply.outcome] += 1
            self.finished_calls.append(
                {
                    "id": trace,
                    "at": time.time(),
                    "caller": caller,
                    "alarm": _parse_alarm(headers),
                    "request": f"{scope['method']} {scope['path']}"[:120],
                    "outcome": reply.outcome,
                    "status": reply.status,
                    "route": route,
                    "ms": round(1e3 * (time.monotonic() - started_s), 1),
                }
            )
        device = next((name for name, outcome, _ in reversed(route) if outcome.startswith(reply.outcome)), "")
        head = _build_response_headers(reply, scope["method"], trace, device)
        if request is not None and request.device and request.run:
            head.append((b"Edgewater-Run", request.run.encode()))
        await send({"type": "http.response.start", "status": reply.status, "headers": head})
        await send({"type": "http.response.body", "body": b"" if reply.status in (204, 304) else reply.body})

    def _check_request(self, lines: list[tuple[str, str]]) -> None:
        if sum(name == "host" for name, _ in lines) > 1:
            raise _RequestRejectedError(400, "the request has more than one Host header; send exactly one")
        headers = combine_headers(lines)
        if self._in_flight > self._calls_max:
            raise _RequestRejectedError(429, f"too many calls are in progress (calls_max is {self._calls_max})")
        # Any web page can make a browser connect to this machine and present its client certificate.
        host = headers.get("host", "")
        if not self._certificates and not is_loopback(re.sub(r":\d+$", "", host).strip("[]")):
            raise _RequestRejectedError(403, "this gateway only accepts requests for 127.0.0.1 and localhost")
        if "origin" in headers or headers.get("sec-fetch-site", "none") != "none":
            raise _RequestRejectedError(403, "web pages may not call functions")

    async def _complete_request(
        self, request: CallRequest, trace: str, receive: Callable[[], Awaitable[_Message]]
    ) -> None:
        """Read the body into `request.call`, and check that the requested site has devices."""
        body = bytearray()
        more = True
        try:
            async with asyncio.timeout_at(request.deadline_s):
                while more:
                    message = await receive()
                    if message["type"] != "http.request":
                        raise _RequestRejectedError(400, "the client disconnected before its request was complete")
                    body += message["body"]
                    more = message["more_body"]
                    if len(body) > BODY_BYTES_MAX:
                        raise _RequestRejectedError(413, f"the body exceeds {BODY_BYTES_MAX} bytes")
                if request.site and (problem := await self._sites.check_site(request.site)):
                    raise _RequestRejectedError(404, problem)
        except TimeoutError:
            raise _RequestRejectedError(
                408, f"timed out while reading the {'body' if more else 'device registry'}"
            ) from None
        request.call = replace(request.call, id=trace, body=bytes(body))


def _parse_alarm(headers: list[tuple[str, str]]) -> dict[str, Any] | None:
    """Return the alarm that the caller names as the reason for its call, if it names one."""
    match = _ALARM.fullmatch(combine_headers(headers).get("edgewater-alarm", ""))
    if match is None:
        return None
    return {"number": int(match[1]), "event": match[2], "rule": unquote(match[3])[:100]}


def _require_rule(rules: list[CallRule], caller: str, function: str, device: str) -> CallRule:
    """Return the rule that allows the call. Raise an error if there is none, or if a name is invalid."""
    check_function(function.removeprefix("@") if device and check_device(device) else function)
    rule = find_call_rule(rules, caller, function, device)
    if rule is None:
        raise _RequestRejectedError(403, f"{format_no_call_rule(caller)} call {function}{device and f' on {device}'}")
    return rule


def _parse_request(scope: _Message, headers: list[tuple[str, str]], caller: str, rules: list[CallRule]) -> CallRequest:
    """Build a call request from the path and the headers. Raise an error if it is invalid or no rule allows it."""
    match = _ROUTE.fullmatch(scope["raw_path"].decode("latin-1"))
    if match is None:
        raise _RequestRejectedError(404, "call /f/NAME/, /d/DEVICE/f/NAME/ or /site/SITE/f/NAME/")
    device, site, function = (unquote(match[number] or "") for number in (2, 3, 4))
    rule = _require_rule(rules, caller, function, device)
    combined = combine_headers(headers)
    query = scope["query_string"].decode("latin-1")
    try:
        timeout_s = float(combined.get("edgewater-timeout", rule.timeout_s))
    except ValueError:
        timeout_s = math.nan
    if not 0 < timeout_s <= rule.timeout_s:
        given = quote_value(combined["edgewater-timeout"])
        raise RejectError(f"Edgewater-Timeout is {given}; give seconds, at most timeout_s of {rule.timeout_s:g}")
    key = ""
    if rule.strategy == "hash" and not device:
        key = combined.get(rule.key.lower()) or parse_qs(query, encoding="latin-1").get(rule.key, [""])[0]
        if not key:
            raise RejectError(f"the device for {function} is chosen by a header or parameter {rule.key}; give one")
    # Lines are combined here because agents of earlier releases join cookies with commas.
    forwarded = {
        name: value
        for name, value in combine_headers(remove_hop_headers(headers)).items()
        if not _GATEWAY_HEADERS.fullmatch(name)
    }
    if cookies := [
        part.strip() for part in forwarded.pop("cookie", "").split(";") if part and not _CONSOLE_COOKIE.match(part)
    ]:
        forwarded["cookie"] = "; ".join(cookies)
    call = Call(
        function,
        scope["method"],
        unquote(match[1], "latin-1"),
        unquote(match[5] or "/", "latin-1"),
        query,
        [*forwarded.items(), ("edgewater-caller", caller)],
        scheme=scope["scheme"],
    )
    if len(encode(call)) > HEAD_BYTES_MAX:
        raise _RequestRejectedError(431, f"the request's head exceeds {HEAD_BYTES_MAX} bytes")
    return CallRequest(call, rule, time.monotonic() + timeout_s, device, site, key)


def _build_response_headers(reply: Reply, method: str, trace: str, device: str) -> list[tuple[bytes, bytes]]:
    """Return the function's valid response headers, followed by the gateway's own."""
    head = [
        (name, value)
        for name, value in remove_hop_headers(reply.headers)
        if not _GATEWAY_HEADERS.fullmatch(name) and not (name.lower() == "set-cookie" and _CONSOLE_COOKIE.match(value))
    ]
    # The sandbox stops a page served by one device from calling other devices with the user's credentials.
    head += [("Edgewater-Id", trace), ("Edgewater-Outcome", reply.outcome), ("Content-Security-Policy", "sandbox")]
    if device:
        head.append(("Edgewater-Device", device))
    if reply.outcome in ("refused", "too-late") and reply.status in (408, 429, 503, 504):
        head.append(("Retry-After", "1" if reply.status == 429 else "2"))
    if method == "HEAD":
        head += [header for header in reply.headers if header[0].lower() == "content-length" and header[1].isdecimal()][
            :1
        ]
    elif reply.status not in (204, 304):
        head.append(("Content-Length", str(len(reply.body))))
    return [
        (name.encode(), value.encode("latin-1").strip())
        for name, value in head
        if _NAME.fullmatch(name) and _VALUE.fullmatch(value)
    ]
