"""What stands before every page of the console: who may ask, and what a page may load.

Listening on 127.0.0.1 keeps other machines out, not the pages of other sites in a browser of this one. So the request
must name this machine (a foreign name that points here does not), and data goes to the console's own pages only. Who is
signed in, and what that allows, is in `access.py`.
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
    """Why a request to a console with these names is not answered; nothing when it is."""
    found: dict[str, list[str]] = {}
    for name, value in headers:
        found.setdefault(name.decode("latin-1").lower(), []).append(value.decode("latin-1"))
    hosts = found.get("host", [])
    if len(hosts) != 1 or _name(hosts[0]) not in names:
        known = "http://127.0.0.1 and http://localhost" if names == HERE else ", ".join(names)
        return f"this console answers at {known} only; open it by one of these names"
    origin = found.get("origin", [""])[0]
    foreign = found.get("sec-fetch-site", [""])[0] not in _OWN or (origin and origin.partition("://")[2] != hosts[0])
    if foreign and (path.startswith(_DATA) or method != "GET"):
        return "data goes to the console's own pages only"
    return ""


def _name(host: str) -> str | None:
    try:
        return urlsplit(f"//{host}").hostname
    except ValueError:
        return None


class Guard:
    """`app` behind the checks, with HEADERS on every answer; open to this machine until it is told otherwise."""

    def __init__(self, app: App) -> None:
        self._app = app
        self.names: Collection[str] = HERE
        self.access = Access()

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """As ASGI has it."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                own = [(name.encode(), value.encode()) for name, value in HEADERS.items()]
                message["headers"] = [*message.get("headers", ()), *own]
            await send(message)

        if why := refusal(scope["method"], scope["path"], scope["headers"], self.names):
            plain = [(b"content-type", b"text/plain; charset=utf-8")]
            await guarded({"type": "http.response.start", "status": 403, "headers": plain})
            await guarded({"type": "http.response.body", "body": f"{why}\n".encode()})
            return
        await self.access(self._app, scope, receive, guarded)
