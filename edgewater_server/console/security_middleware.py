"""Protect the console against DNS rebinding and cross-site requests, and add security headers to its responses.

Listening on 127.0.0.1 keeps other machines out, but not the pages of other sites in a local browser. So the Host header
must name this machine (a foreign name that resolves to it is rejected), and data is served only to the console's own
pages. Sign-in and roles are handled in `auth.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from urllib.parse import urlsplit

from .auth import Access, App, Message, Receive, Send

__all__ = ["HEADERS", "HERE", "Guard", "refusal"]

HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "cache-control": "no-cache",
}
HERE = ("127.0.0.1", "localhost", "::1")
_DATA = ("/api/", "/grafana/")
_OWN = {"", "none", "same-origin"}


def refusal(method: str, path: str, headers: Iterable[tuple[bytes, bytes]], names: Collection[str] = HERE) -> str:
    """Return the reason to reject a request, or "" if it is acceptable. `names` are the allowed Host names."""
    values: dict[str, list[str]] = {}
    for name, value in headers:
        values.setdefault(name.decode("latin-1").lower(), []).append(value.decode("latin-1"))
    hosts = values.get("host", [])
    if len(hosts) != 1 or _name(hosts[0]) not in names:
        allowed = "http://127.0.0.1 and http://localhost" if names == HERE else ", ".join(names)
        return f"this console only accepts requests for {allowed}; use one of these addresses"
    origin = values.get("origin", [""])[0]
    foreign = values.get("sec-fetch-site", [""])[0] not in _OWN or (origin and origin.partition("://")[2] != hosts[0])
    if foreign and (path.startswith(_DATA) or method != "GET"):
        return "cross-site requests are not allowed"
    return ""


def _name(host: str) -> str | None:
    try:
        return urlsplit(f"//{host}").hostname
    except ValueError:
        return None


class Guard:
    """Checks each request before it reaches `app`, and adds HEADERS to each response.

    It allows any request from this machine until `names` and `access` are replaced.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self.names: Collection[str] = HERE
        self.access = Access()

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle one ASGI request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                security_headers = [(name.encode(), value.encode()) for name, value in HEADERS.items()]
                message["headers"] = [*message.get("headers", ()), *security_headers]
            await send(message)

        if reason := refusal(scope["method"], scope["path"], scope["headers"], self.names):
            plain = [(b"content-type", b"text/plain; charset=utf-8")]
            await send_with_headers({"type": "http.response.start", "status": 403, "headers": plain})
            await send_with_headers({"type": "http.response.body", "body": f"{reason}\n".encode()})
            return
        await self.access(self._app, scope, receive, send_with_headers)
