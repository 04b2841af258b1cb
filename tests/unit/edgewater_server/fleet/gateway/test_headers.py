"""Header lines on their way from a caller through the gateway to a WSGI app, and back."""

import asyncio
from typing import Any

import pytest

from edge_agent.functions.wsgi.http_gateway_call import call_wsgi_app
from edgewater.protocol.call_messages import Call, Reply
from edgewater_server.fleet.gateway.app import GatewayApp
from edgewater_server.fleet.gateway.call_rules import CallRule
from edgewater_server.fleet.gateway.router import CallRequest
from edgewater_server.fleet.gateway.sites import SiteDirectory
from tests.component.edge_agent.functions.wsgi.test_http_server import served
from tests.support.services.http import HttpCaller

Lines = list[tuple[str, str]]


class Exchange:
    """One request through a gateway whose router calls a WSGI app directly."""

    def __init__(self, request: Lines, response: Lines | None = None, rule: CallRule | None = None) -> None:
        self.environ: dict[str, Any] = {}
        self._response = response or []
        gateway = GatewayApp(self, SiteDirectory(""), 10, certificates=False)  # type: ignore[arg-type]
        gateway.rules = [rule] if rule else []
        scope = {
            "method": "GET", "scheme": "http", "path": "/f/web/", "raw_path": b"/f/web/", "query_string": b"",
            "headers": [(name.lower().encode(), value.encode()) for name, value in [("Host", "localhost"), *request]],
        }  # fmt: skip
        sent: list[dict[str, Any]] = []

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": b"", "more_body": False}

        async def send(message: dict[str, Any]) -> None:
            sent.append(message)

        asyncio.run(gateway(scope, receive, send))
        self.status = sent[0]["status"]
        self.headers = [(name.decode(), value.decode()) for name, value in sent[0]["headers"]]

    async def call(self, wish: CallRequest) -> Reply:
        self.wish = wish
        return call_wsgi_app(self._app, wish.call)

    def _app(self, environ: dict[str, Any], start_response: Any) -> list[bytes]:
        self.environ = environ
        start_response("200 OK", self._response)
        return [b"ok"]


HOP_LINES = [
    ("X-One", "1"), ("Connection", "close, x-ONE"), ("Connection", " ,X-Two\t"), ("X-Two", "2"), ("X-Two", "3"),
    ("Keep-Alive", "timeout=5"), ("Proxy-Connection", "close"), ("TE", "trailers"), ("Upgrade", "h2c"), ("X-Kept", "4"),
]  # fmt: skip


def test_hop_by_hop_request_headers_do_not_reach_the_app() -> None:
    names = {name for name in Exchange(HOP_LINES).environ if name.startswith("HTTP_")}
    assert names == {"HTTP_HOST", "HTTP_X_KEPT", "HTTP_TRACEPARENT", "HTTP_EDGEWATER_CALLER"}


def test_hop_by_hop_response_headers_do_not_reach_the_caller() -> None:
    assert [line for line in Exchange([], HOP_LINES).headers if line in HOP_LINES] == [("X-Kept", "4")]


def test_connection_header_cannot_remove_the_gateways_own_headers() -> None:
    exchange = Exchange([("Connection", "Edgewater-Caller")], [("Connection", "Content-Security-Policy")])
    assert exchange.environ["HTTP_EDGEWATER_CALLER"] == "@local"
    assert ("Content-Security-Policy", "sandbox") in exchange.headers


def test_repeated_request_lines_are_joined_in_order() -> None:
    cookies = [("Cookie", "a=1"), ("Cookie", "edgewater-8000=session"), ("Cookie", "b=2,3; c=4")]
    exchange = Exchange([("Accept", "a/b"), *cookies, ("Accept", "c/d")])
    assert (exchange.environ["HTTP_ACCEPT"], exchange.environ["HTTP_COOKIE"]) == ("a/b, c/d", "a=1; b=2,3; c=4")
    assert [name for name, _ in exchange.wish.call.headers].count("cookie") == 1, "older agents need one line"


def test_repeated_response_lines_stay_separate_and_in_order() -> None:
    lines = [("Set-Cookie", "a=1; Expires=Wed, 21 Oct 2099 07:28:00 GMT"), ("Link", "<b>"), ("Set-Cookie", "b=2")]
    assert Exchange([], lines).headers[:3] == lines


@pytest.mark.parametrize(
    ("lines", "status"),
    [
        ([("Host", "localhost")], 400),
        ([("Edgewater-Timeout", "1"), ("Edgewater-Timeout", "2")], 400),
        ([("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Site", "none")], 403),
    ],
)
def test_repeated_single_value_header_is_rejected(lines: Lines, status: int) -> None:
    exchange = Exchange(lines)
    assert (exchange.status, exchange.environ) == (status, {})


def test_repeated_hash_key_equals_the_joined_line() -> None:
    assert Exchange([("X-Key", "a"), ("X-Key", "b")], rule=CallRule(strategy="hash", key="X-Key")).wish.key == "a, b"


def echo_cookies(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    start_response("200 OK", [])
    return [environ["HTTP_COOKIE"].encode()]


def test_device_joins_cookie_lines_from_an_older_gateway() -> None:
    call = Call("web", headers=[("cookie", "a=1"), ("cookie", ""), ("cookie", "b=2")])
    assert call_wsgi_app(echo_cookies, call).body == b"a=1; b=2"


def test_direct_request_joins_cookie_lines_with_semicolons() -> None:
    with served(echo_cookies) as (_, port), HttpCaller(port) as caller:
        caller.send(b"GET / HTTP/1.1\r\nHost: x\r\nCookie: a=1, 2\r\ncookie: b=3\r\n\r\n")
        assert caller.answer().body == b"a=1, 2; b=3"
