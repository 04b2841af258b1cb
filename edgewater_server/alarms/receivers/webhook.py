"""Post messages as webhooks."""

from __future__ import annotations

import base64
import hashlib
import hmac
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from typing import Any

from edgewater.errors import RejectError, StopError
from edgewater_server.alarms.config_types import Receiver, resolve_secret
from edgewater_server.alarms.notification import SENT, Notification, Outcome

from .failures import TIMEOUT_S, RetryLaterError
from .payloads import build_payload

_PERMANENT_FAILURE_STATUSES = (400, 413, 422)


__all__ = ["send"]


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """POST each message as specified by Standard Webhooks 1.0."""
    url, key = resolve_secret(receiver.places[0]), resolve_secret(receiver.secret)
    for message in messages:
        try:
            _post_webhook(url, message.id, build_payload(receiver, message), key)
            yield SENT
        except RejectError as error:
            yield Outcome(str(error), is_refusal=True)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        """Ignore the redirect, so that messages go only to the configured address."""


_opener = urllib.request.build_opener(_NoRedirects)


def _post_webhook(url: str, identifier: str, content: bytes, key: str) -> None:
    at = str(int(time.time()))
    headers = {"Content-Type": "application/json", "webhook-id": identifier, "webhook-timestamp": at}
    if key:
        raw = base64.b64decode(key.removeprefix("whsec_") + "==") if key.startswith("whsec_") else key.encode()
        signed = hmac.digest(raw, f"{identifier}.{at}.".encode() + content, hashlib.sha256)
        headers["webhook-signature"] = f"v1,{base64.b64encode(signed).decode()}"
    if not url.startswith(("http://", "https://")):
        raise StopError("the address is not an http:// or https:// URL")
    request = urllib.request.Request(url, content, headers)  # noqa: S310 - the scheme is checked above
    try:
        with _opener.open(request, timeout=TIMEOUT_S):
            return
    except urllib.error.HTTPError as error:
        error.close()
        if error.code in _PERMANENT_FAILURE_STATUSES:
            raise RejectError(f"refused with {error.code}") from None
        raise RetryLaterError(error.code, error.headers.get("Retry-After", "")) from None
