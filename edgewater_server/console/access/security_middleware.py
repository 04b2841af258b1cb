"""Protect the console against DNS rebinding and cross-site requests, and add security headers to its responses.

Listening on 127.0.0.1 keeps other machines out, but not the pages of other sites in a local browser. So the Host header
must name this machine or the host of the setting `url` (a foreign name that resolves to it is rejected), and data is
served only to the console's own pages. Sign-in and roles are handled in `auth.py`.
"""

from collections.abc import Collection, Iterable
from urllib.parse import urlsplit

from edgewater_server.console.asgi_types import App, Message, Receive, Send

from .auth import Authenticator

HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",  # With no-cache, Back shows the stored answers of the browser's previous user.
}
LOOPBACK_NAMES = ("127.0.0.1", "localhost", "::1")
_DATA_PATH_PREFIXES = ("/api/", "/grafana/")
_TRUSTED_FETCH_SITES = {"", "none", "same-origin"}


def allow_images_from(origin: str) -> dict[str, str]:
    """Return the header of a page that shows tiles. Leaflet cancels a tile by giving it a `data:` address."""
    policy = HEADERS["content-security-policy"].replace("img-src 'self'", f"img-src 'self' data: {origin}")
    return {"content-security-policy": policy}


def check_request_origin(
    method: str,
    path: str,
    headers: Iterable[tuple[bytes, bytes]],
    names: Collection[str] = LOOPBACK_NAMES,
    public_origin: str = "",
) -> str:
    """Return the reason to reject a request, or "" if it is acceptable. `names` are the allowed Host names.

    A request to the console's public URL must come from `public_origin`, and any other from the origin in its Host.
    """
    values: dict[str, list[str]] = {}
    for name, value in headers:
        values.setdefault(name.decode("latin-1").lower(), []).append(value.decode("latin-1"))
    hosts = values.get("host", [])
    if len(hosts) != 1 or _parse_hostname(hosts[0]) not in names:
        allowed = "http://127.0.0.1 and http://localhost" if names == LOOPBACK_NAMES else ", ".join(names)
        return f"this console only accepts requests for {allowed}; use one of these addresses, or set [console] url"
    origin = values.get("origin", [""])[0]
    is_own_origin = origin == public_origin if public_origin else origin.partition("://")[2] == hosts[0]
    foreign = values.get("sec-fetch-site", [""])[0] not in _TRUSTED_FETCH_SITES or (origin and not is_own_origin)
    if foreign and (path.startswith(_DATA_PATH_PREFIXES) or method != "GET"):
        hint = f"; [console] url says that the console is at {public_origin}" if public_origin else ""
        return f"cross-site requests are not allowed{hint}"
    return ""


def _parse_hostname(host: str) -> str | None:
    try:
        return urlsplit(f"//{host}").hostname
    except ValueError:
        return None


class SecurityMiddleware:
    """Checks each request before it reaches `app`, and adds the HEADERS that its response lacks.

    It allows any request from this machine until `names` and `access` are replaced.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self.names: Collection[str] = LOOPBACK_NAMES
        self.access = Authenticator()

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Handle one ASGI request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                own = list(message.get("headers", ()))
                names = {name.decode("latin-1") for name, _ in own}
                added = [(name.encode(), value.encode()) for name, value in HEADERS.items() if name not in names]
                message["headers"] = [*own, *added]
            await send(message)

        if reason := self._check(scope):
            plain = [(b"content-type", b"text/plain; charset=utf-8")]
            await send_with_headers({"type": "http.response.start", "status": 403, "headers": plain})
            await send_with_headers({"type": "http.response.body", "body": f"{reason}\n".encode()})
            return
        await self.access(self._app, scope, receive, send_with_headers)

    def _check(self, scope: Message) -> str:
        proxy = self.access.proxy
        url = proxy.find_public_url(scope)
        return proxy.check_peer(scope) or check_request_origin(
            scope["method"], scope["path"], scope["headers"], self.names, "" if url is None else url.origin
        )
