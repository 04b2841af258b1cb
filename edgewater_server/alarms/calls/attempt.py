"""Make one attempt at a call, through the stack's gateway.

Guarantees: the result is "refused" only if the function has certainly not run. The function does not start after the
call has expired, because the gateway passes the remaining time on to the device.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import secrets
import threading
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import EdgewaterError, StopError
from edgewater.install_advice import advise_install
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from edgewater_server.gateway.client import create_connection, find_gateway_url

__all__ = ["TIME_LEFT_S_MIN", "CallAttempt", "CallResult", "connect_to_gateway", "send_call"]

TIME_LEFT_S_MIN = 1.0
"""No attempt starts with less time left. The response would be too late, and the outcome therefore unknown."""
_GATEWAY_TIMEOUT_S = 15.0
"""How long the gateway may take to start, and to respond after a call's deadline."""
_DETAIL_CHARACTERS_MAX = 1000
_CONNECTION_ERRORS = (OSError, http.client.HTTPException)


class CallResult(NamedTuple):
    """`outcome` is "done", "failed", "unknown" or "refused". `detail` is the function's response or the reason."""

    outcome: str
    detail: str
    status: int = 0
    is_temporary: bool = False
    """True if another attempt may have a better outcome."""


@dataclass(slots=True, kw_only=True)
class CallAttempt:
    """A request that is stored and may be sent once. Whoever sends it must call `finish()`."""

    path: str
    arguments: str
    identity: Path | None
    timeout_s: float
    expires_s: float
    """The monotonic time at which the call expires."""
    trace: str = field(default_factory=lambda: secrets.token_hex(16))
    result: CallResult | None = None
    finished: threading.Event = field(default_factory=threading.Event)

    def finish(self, result: CallResult) -> None:
        """Report the result. Any thread may call this."""
        self.result = result
        self.finished.set()


def connect_to_gateway(directory: Path, identity: Path | None) -> tuple[str, http.client.HTTPConnection]:
    """Return the gateway's URL and a connection on which it has responded. Raise StopError or SettingsError otherwise.

    The first request makes `edgewater up` start the gateway. If that were the call itself, it could wait beyond its
    expiry, and a gateway that fails to start would leave its outcome unknown.
    """
    if not (url := find_gateway_url(directory)):
        raise StopError(f"no gateway runs in {directory}; `edgewater up` has one after {advise_install('console')}")

    connection = create_connection(url, identity, _GATEWAY_TIMEOUT_S, "identity in the receiver")
    try:
        connection.request("GET", "/calls/")
        connection.getresponse().read()
    except _CONNECTION_ERRORS as error:
        connection.close()
        raise StopError(f"the gateway {url} does not respond: {error}") from None
    return url, connection


def send_call(directory: Path, attempt: CallAttempt, clock: Clock) -> CallResult:
    """Send the request to the gateway of the stack in `directory`, and wait for the result."""
    crash_point("alarms.call.before")
    try:
        _, connection = connect_to_gateway(directory, attempt.identity)
    except EdgewaterError as error:
        return CallResult("refused", str(error), is_temporary=True)

    with contextlib.closing(connection):
        if (left_s := attempt.expires_s - clock.monotonic_s()) < TIME_LEFT_S_MIN:
            return CallResult("refused", "the gateway responded too late", is_temporary=True)

        timeout_s = min(attempt.timeout_s, left_s)
        headers = {
            "Content-Type": "application/json",
            "Edgewater-Timeout": str(timeout_s),
            "traceparent": f"00-{attempt.trace}-{secrets.token_hex(8)}-01",
        }

        try:
            connection.request("POST", attempt.path, attempt.arguments.encode(), headers)
            connection.sock.settimeout(timeout_s + _GATEWAY_TIMEOUT_S)
            response = connection.getresponse()
            result = _read_result(response)
        except _CONNECTION_ERRORS as error:
            return CallResult("unknown", f"the connection to the gateway was lost: {error}", is_temporary=True)

    crash_point("alarms.call.after")
    return result


def _read_result(response: http.client.HTTPResponse) -> CallResult:
    outcome = response.getheader("Edgewater-Outcome")
    status = response.status
    text = response.read().decode(errors="replace").strip()
    if outcome == "done":
        outcome = "done" if 200 <= status < 300 else "failed"
        return CallResult(outcome, text[:_DETAIL_CHARACTERS_MAX], status, is_temporary=status >= 500)

    with contextlib.suppress(ValueError, LookupError, TypeError):  # Any other body is shown as it is.
        text = str(json.loads(text)["error"])
    if outcome in ("refused", "too-late"):
        is_temporary = response.getheader("Retry-After") is not None
        return CallResult("refused", text[:_DETAIL_CHARACTERS_MAX], status, is_temporary)
    return CallResult("unknown", text[:_DETAIL_CHARACTERS_MAX], status, is_temporary=True)
