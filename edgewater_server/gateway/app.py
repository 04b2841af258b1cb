"""The gateway's HTTP side, an ASGI app.

    /f/NAME/...   /d/DEVICE/f/NAME/...   /site/SITE/f/NAME/...   a call
    /calls/ID                                                    the caller's own calls of that trace

**Bounds**: `calls_max` at once, bodies and heads as `edgewater/protocol/call_messages.py` says, KEPT_MAX ended calls.
"""

from __future__ import annotations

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

from edgewater.errors import RejectError, quoted
from edgewater.protocol.call_messages import BODY_BYTES_MAX, HEAD_BYTES_MAX, Call, Reply, encode, failure, json_reply
from edgewater.protocol.http_headers import combine_headers, remove_hop_headers
from edgewater.protocol.names import check_device, check_function
from edgewater.system.listen_addresses import is_loopback

from .call_rules import LOCAL, Rule, rule_for
from .router import Router, Wish
from .sites import Sites

__all__ = ["Gateway"]

KEPT_MAX = 10_000
_Message = dict[str, Any]
_ROUTE = re.compile(r"((?:/d/([^/]+)|/site/([^/]+))?/f/([^/]+))(/.*)?")
_TRACEPARENT = re.compile(r"00-(?!0{32})([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")
_OWN = re.compile(r"(?i)expect|content-length|date|edgewater-.*")
"""Headers that the gateway handles or sets itself."""
_NAME, _VALUE = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII), re.compile(r"[\t\x20-\x7e\x80-\xff]*")
_CONSOLE = re.compile(r"\s*edgewater-\d")
"""Cookies know no ports: the console's come here too, and are not for devices."""


class _RefusedError(Exception):
    """With a status, and why."""


class Gateway:
    """With `certificates`, a caller is who its certificate says; without, it is on this machine."""

    def __init__(self, router: Router, sites: Sites, calls_max: int, *, certificates: bool) -> None:
        self._router = router
        self._sites = sites
        self._calls_max = calls_max
        self._certificates = certificates
        self._under_way = 0
        self.rules: list[Rule] = []
        self.ended: deque[dict[str, Any]] = deque(maxlen=KEPT_MAX)
        self.outcomes = Counter[str]()

    async def __call__(
        self, scope: _Message, receive: Callable[[], Awaitable[_Message]], send: Callable[[_Message], Awaitable[None]]
    ) -> None:
        """As ASGI has it."""
        began_s = time.monotonic()
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]]
        traced = _TRACEPARENT.fullmatch(combine_headers(headers).get("traceparent", ""))
        trace = traced[1] if traced else secrets.token_hex(16)
        caller = (scope["state"]["certificate"] or "") if self._certificates else LOCAL
        route: list[tuple[str, str, float]] = []
        self._under_way += 1
        try:
            self._check(headers)
            if scope["path"].startswith("/calls/"):
                wanted = scope["path"].removeprefix("/calls/"), caller
                reply = json_reply("", [one for one in self.ended if (one["id"], one["caller"]) == wanted])
            else:
                wish = _wish(scope, headers, caller, self.rules)
                route = wish.route
                await self._complete(wish, trace, receive)
                reply = await self._router.call(wish)
        except _RefusedError as refusal:
            reply = failure("", "refused", *refusal.args)
        except RejectError as error:
            reply = failure("", "refused", 400, str(error))
        except asyncio.CancelledError:
            reply = failure("", "unknown", 502, "the gateway ends; the call may have run")
        finally:
            self._under_way -= 1
        if _ROUTE.match(scope["path"]):
            self.outcomes[reply.outcome] += 1
            self.ended.append(
                {
                    "id": trace,
                    "at": time.time(),
                    "caller": caller,
                    "request": f"{scope['method']} {scope['path']}"[:120],
                    "outcome": reply.outcome,
                    "status": reply.status,
                    "route": route,
                    "ms": round(1e3 * (time.monotonic() - began_s), 1),
                }
            )
        device = next((name for name, end, _ in reversed(route) if end.startswith(reply.outcome)), "")
        head = _head(reply, scope["method"], trace, device)
        await send({"type": "http.response.start", "status": reply.status, "headers": head})
        await send({"type": "http.response.body", "body": b"" if reply.status in (204, 304) else reply.body})

    def _check(self, lines: list[tuple[str, str]]) -> None:
        if sum(name == "host" for name, _ in lines) > 1:
            raise _RefusedError(400, "the request has more than one Host header; send exactly one")
        headers = combine_headers(lines)
        if self._under_way > self._calls_max:
            raise _RefusedError(429, f"calls_max of {self._calls_max} calls are under way")
        # A browser reaches this machine, and shows its certificate, for the page of any site.
        host = headers.get("host", "")
        if not self._certificates and not is_loopback(re.sub(r":\d+$", "", host).strip("[]")):
            raise _RefusedError(403, "this gateway answers at 127.0.0.1 and localhost only")
        if "origin" in headers or headers.get("sec-fetch-site", "none") != "none":
            raise _RefusedError(403, "web pages may not call functions")

    async def _complete(self, wish: Wish, trace: str, receive: Callable[[], Awaitable[_Message]]) -> None:
        """Read its body, and who is of its site."""
        body, more = bytearray(), True
        try:
            async with asyncio.timeout_at(wish.deadline_s):
                while more:
                    message = await receive()
                    if message["type"] != "http.request":
                        raise _RefusedError(400, "the caller left before its request was whole")
                    body += message["body"]
                    more = message["more_body"]
                    if len(body) > BODY_BYTES_MAX:
                        raise _RefusedError(413, f"the body exceeds {BODY_BYTES_MAX} bytes")
                if wish.site and (why := await self._sites.unknown(wish.site)):
                    raise _RefusedError(404, why)
        except TimeoutError:
            raise _RefusedError(408, f"its time was over while the {'body' if more else 'register'} was read") from None
        wish.call = replace(wish.call, id=trace, body=bytes(body))


def _wish(scope: _Message, headers: list[tuple[str, str]], caller: str, rules: list[Rule]) -> Wish:
    """What a request's head asks for, where that is allowed."""
    found = _ROUTE.fullmatch(scope["raw_path"].decode("latin-1"))
    if found is None:
        raise _RefusedError(404, "call /f/NAME/, /d/DEVICE/f/NAME/ or /site/SITE/f/NAME/")
    device, site, function = (unquote(found[number] or "") for number in (2, 3, 4))
    check_function(function.removeprefix("@") if device and check_device(device) else function)
    rule = rule_for(rules, caller, function, device)
    if rule is None:
        raise _RefusedError(403, f"no rule of [[calls]] lets {caller} call {function}{device and f' on {device}'}")
    said, query = combine_headers(headers), scope["query_string"].decode("latin-1")
    try:
        timeout_s = float(said.get("edgewater-timeout", rule.timeout_s))
    except ValueError:
        timeout_s = math.nan
    if not 0 < timeout_s <= rule.timeout_s:
        given = quoted(said["edgewater-timeout"])
        raise RejectError(f"Edgewater-Timeout is {given}; give seconds, at most timeout_s of {rule.timeout_s:g}")
    key = ""
    if rule.strategy == "hash" and not device:
        key = said.get(rule.key.lower()) or parse_qs(query, encoding="latin-1").get(rule.key, [""])[0]
        if not key:
            raise RejectError(f"the device for {function} is chosen by a header or parameter {rule.key}; give one")
    # Lines are combined here because agents of earlier releases join cookies with commas.
    passed = {
        name: value for name, value in combine_headers(remove_hop_headers(headers)).items() if not _OWN.fullmatch(name)
    }
    if cookies := [part.strip() for part in passed.pop("cookie", "").split(";") if part and not _CONSOLE.match(part)]:
        passed["cookie"] = "; ".join(cookies)
    call = Call(
        function,
        scope["method"],
        unquote(found[1], "latin-1"),
        unquote(found[5] or "/", "latin-1"),
        query,
        [*passed.items(), ("edgewater-caller", caller)],
        scheme=scope["scheme"],
    )
    if len(encode(call)) > HEAD_BYTES_MAX:
        raise _RefusedError(431, f"the request's head exceeds {HEAD_BYTES_MAX} bytes")
    return Wish(call, rule, time.monotonic() + timeout_s, device, site, key)


def _head(reply: Reply, method: str, trace: str, device: str) -> list[tuple[bytes, bytes]]:
    """The function's headers that HTTP allows, and ours."""
    head = [
        (name, value)
        for name, value in remove_hop_headers(reply.headers)
        if not _OWN.fullmatch(name) and not (name.lower() == "set-cookie" and _CONSOLE.match(value))
    ]
    # A page from one device must not call the others in its reader's name.
    head += [("Edgewater-Id", trace), ("Edgewater-Outcome", reply.outcome), ("Content-Security-Policy", "sandbox")]
    if device:
        head.append(("Edgewater-Device", device))
    if reply.outcome in ("refused", "too-late") and reply.status in (408, 429, 503, 504):
        head.append(("Retry-After", "1" if reply.status == 429 else "2"))
    if method == "HEAD":
        head += [one for one in reply.headers if one[0].lower() == "content-length" and one[1].isdecimal()][:1]
    elif reply.status not in (204, 304):
        head.append(("Content-Length", str(len(reply.body))))
    return [
        (name.encode(), value.encode("latin-1").strip())
        for name, value in head
        if _NAME.fullmatch(name) and _VALUE.fullmatch(value)
    ]
