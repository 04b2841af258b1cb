"""Log who signs in to the console, and who changes what.

Guarantees: every request that needs an editor or uses a control is logged, unless it is listed as changing nothing.
A line never has a password, a session token or the content of an upload.

Limits: within WINDOW_S, a program's sign-in is logged once, and a refusal the 1st, 2nd, 4th, 8th ... time. Refusals
beyond REFUSALS_MAX different ones are counted together. A change is logged when it ends, so a kill can lose its line.
"""

import json
import logging
import time
from collections import Counter
from typing import Any

from edgewater.text.escaping import escape_text
from edgewater_server.console.asgi_types import App, Message, Receive, Send

WINDOW_S = 3600.0
REFUSALS_MAX = 100
_BODY_BYTES_MAX = 1_000_000
_VALUE_CHARACTERS_MAX = 2000
_READ_ONLY_PATHS = {"/api/dashboard-preview"}
_UPLOAD_PREFIX = "/api/do/file/"
_REFUSAL_STATUSES = (400, 403, 404, 429)
_LOGGED_FIELDS = (
    *("alarm", "duration", "control", "device", "value", "values", "deployment", "id", "revision"),
    *("name", "bytes", "options", "overlap", "verdict", "share_history"),
)
"""Only these fields of a request are logged, so that a new route cannot put a secret into the log by accident."""

log = logging.getLogger("edgewater.console.audit")


class AuditLog:
    """Writes the lines of one console. Use it only in the event loop."""

    def __init__(self) -> None:
        self._window_end_s = 0.0
        self._programs: set[tuple[str, str, str]] = set()
        self._refusals = Counter[str]()

    def record_sign_in(self, user: str, address: str, kind: str) -> None:
        """Log a sign-in. Programs and SQL clients send their password with each request or connection."""
        self._start_window_if_due()
        if (user, address, kind) in self._programs:
            return

        if kind in ("program", "SQL"):
            self._programs.add((user, address, kind))
        log.info("%s at %s signed in (%s)", user, address, kind)

    def record_sign_out(self, user: str, address: str) -> None:
        log.info("%s at %s signed out", user, address)

    def record_refusal(self, text: str) -> None:
        """Log a failed sign-in or a forbidden change, less often the more it is repeated."""
        self._start_window_if_due()
        if text not in self._refusals and len(self._refusals) >= REFUSALS_MAX:
            text = "further sign-ins or changes were refused"

        self._refusals[text] += 1
        count = self._refusals[text]
        if count == 1:
            log.warning("%s", _shorten(text))
        elif count.bit_count() == 1:
            log.warning("%s (%d times within an hour)", _shorten(text), count)

    def _start_window_if_due(self) -> None:
        now_s = time.monotonic()
        if now_s >= self._window_end_s:
            self._window_end_s = now_s + WINDOW_S
            self._programs.clear()
            self._refusals.clear()

    async def serve_change(self, app: App, scope: Message, receive: Receive, send: Send, address: str) -> None:
        """Pass a request for a change to `app`, and log it with its outcome."""
        path = scope["path"]
        if path in _READ_ONLY_PATHS:
            await app(scope, receive, send)
            return

        request, response = bytearray(), bytearray()
        outcome = "was interrupted"
        is_refused = False

        async def receive_and_keep() -> Message:
            message = await receive()
            if not path.startswith(_UPLOAD_PREFIX):
                _keep_body(request, message)
            return message

        async def keep_and_send(message: Message) -> None:
            nonlocal outcome, is_refused
            if status := message.get("status"):
                outcome = "succeeded" if status < 300 else f"failed with status {status}"
                is_refused = status in _REFUSAL_STATUSES
            _keep_body(response, message)
            await send(message)

        try:
            await app(scope, receive_and_keep, keep_and_send)
        finally:
            change = " ".join([scope["method"], _shorten(path), *_describe_fields(request, response)])
            if is_refused and not scope["is_editor"]:  # Any viewer could otherwise flush the log.
                self.record_refusal(f"{scope['user']} at {address}: {change} {outcome}")
            else:
                log.info("%s at %s: %s %s", scope["user"], address, change, outcome)


def _keep_body(body: bytearray, message: Message) -> None:
    if len(body) < _BODY_BYTES_MAX:
        body.extend(message.get("body", b""))


def _describe_fields(request: bytearray, response: bytearray) -> list[str]:
    # The id of a new dashboard or upload is only in the response.
    fields = _decode_object(request) | _decode_object(response)
    if isinstance(dashboard := fields.get("dashboard"), dict):
        fields["name"] = dashboard.get("name")

    descriptions = []
    for name in _LOGGED_FIELDS:
        if name in fields:
            value = json.dumps(fields[name], ensure_ascii=False)
            descriptions.append(f"{name}={_shorten(value)}")
    return descriptions


def _decode_object(body: bytearray) -> dict[str, Any]:
    """Return the JSON object in `body`, or {} if it has none."""
    try:
        document = json.loads(body.decode("utf-8", "replace"))
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}


def _shorten(text: str) -> str:
    if len(text) > _VALUE_CHARACTERS_MAX:
        text = f"{text[:_VALUE_CHARACTERS_MAX]}..."
    return escape_text(text)
