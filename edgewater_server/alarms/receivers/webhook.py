"""Post messages as webhooks, following Standard Webhooks 1.0. This is the only module that imports urllib3.

The proxy is taken from the usual environment variables: `https_proxy`, `http_proxy` and `no_proxy`.
"""

import base64
import binascii
import hashlib
import hmac
import logging
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from importlib.metadata import version

from edgewater.errors import SettingsError, StopError
from edgewater.install_advice import advise_install
from edgewater.settings.secret_references import resolve_secret
from edgewater_server.alarms.definition.addresses import WebAddress, parse_web_address
from edgewater_server.alarms.definition.config_types import Receiver

from .failures import (
    HTTP_ANSWER_TIMEOUT_S,
    TIMEOUT_S,
    RetryLaterError,
    UnconfirmedError,
    describe_delivery_error,
    is_answer_late,
)
from .notification import SENT, Notification, Outcome
from .payloads import build_payload, get_template_fields
from .tls import make_tls_context

try:
    import urllib3
except ModuleNotFoundError:
    raise StopError(f"webhooks need urllib3; install it: {advise_install('lake')}") from None

_CONTENT_REFUSED = (400, 413, 422)
_TARGET_REFUSED = (403, 404, 409, 410, 414)
"""With a placeholder in the URL, these may concern one device only, so they must not hold back the other alarms."""
_DRAINED_BYTES_MAX = 65_536
_USER_AGENT = f"Edgewater/{version('edgewater')}"

logging.getLogger("urllib3").setLevel(logging.CRITICAL)  # It would log the URLs, which may contain secrets.


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """POST each message, over one connection if the server allows that."""
    address = parse_web_address(resolve_secret(receiver.places[0], receiver.folder))
    headers = _build_headers(receiver, address)
    key = _decode_key(resolve_secret(receiver.secret, receiver.folder))

    with _create_pool(receiver, address) as pool:
        for message in messages:
            url = address.format_url(get_template_fields(message))
            content = build_payload(receiver, message)
            response = _post(pool, url, content, headers | _sign(message.id, content, key))

            status = response.status
            after_s = _parse_retry_after(response.headers)
            is_own_target = message.through is None and url != address.format_url({}) and not after_s
            if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
                yield SENT
            elif status in _CONTENT_REFUSED or (is_own_target and status in _TARGET_REFUSED):
                yield Outcome(f"refused with {status}", is_refusal=True)
            elif status < HTTPStatus.BAD_REQUEST:
                advice = "redirects are not followed, so write the final address"
                raise RetryLaterError(f"HTTP status {status}; {advice}", after_s)
            elif status == HTTPStatus.GATEWAY_TIMEOUT:
                raise UnconfirmedError(f"HTTP status {status}", after_s)
            else:
                # An export runs into rate limits all the time, and a long pause at each would leave it behind.
                is_throttled = status == HTTPStatus.TOO_MANY_REQUESTS and not after_s and message.through is None
                raise RetryLaterError(f"HTTP status {status}", after_s, is_throttled=is_throttled)


def _post(
    pool: urllib3.PoolManager, url: str, content: bytes, headers: urllib3.HTTPHeaderDict
) -> urllib3.BaseHTTPResponse:
    try:
        response = pool.urlopen(
            "POST", url, body=content, headers=headers, redirect=False, preload_content=False, decode_content=False
        )
    except urllib3.exceptions.ProxyError as error:
        raise StopError(f"the proxy does not forward the request: {describe_delivery_error(error)}") from None
    except urllib3.exceptions.ReadTimeoutError as error:
        if is_answer_late(error):
            raise UnconfirmedError(f"the server did not answer within {HTTP_ANSWER_TIMEOUT_S:g} s") from None
        raise

    # Only the status matters. Reading a short body keeps the connection open for the next message.
    if response.length_remaining is not None and response.length_remaining <= _DRAINED_BYTES_MAX:
        response.drain_conn()
    else:
        response.close()
    response.release_conn()
    return response


def _create_pool(receiver: Receiver, address: WebAddress) -> urllib3.PoolManager:
    scheme, _, host = address.origin.partition("://")
    context = make_tls_context(receiver) if scheme == "https" else None
    timeout = urllib3.Timeout(connect=TIMEOUT_S, read=HTTP_ANSWER_TIMEOUT_S)
    proxy_url = urllib.request.getproxies().get(scheme)
    if not proxy_url or urllib.request.proxy_bypass(host):
        return urllib3.PoolManager(timeout=timeout, retries=False, ssl_context=context)

    try:
        proxy = parse_web_address(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
    except SettingsError as error:
        raise StopError(f"{scheme}_proxy: {error}") from None
    login = {"Proxy-Authorization": _format_basic_login(proxy)} if proxy.credentials else {}
    return urllib3.ProxyManager(proxy.origin, proxy_headers=login, timeout=timeout, retries=False, ssl_context=context)


def _build_headers(receiver: Receiver, address: WebAddress) -> urllib3.HTTPHeaderDict:
    headers = urllib3.HTTPHeaderDict({"Content-Type": "application/json", "User-Agent": _USER_AGENT})
    if address.credentials:
        headers["Authorization"] = _format_basic_login(address)
    for name, reference in receiver.headers.items():
        headers[name] = value = resolve_secret(reference, receiver.folder).strip()
        if not (value.isascii() and value.isprintable()):
            raise StopError(f"the header {name} may contain only printable ASCII characters")
    return headers


def _format_basic_login(address: WebAddress) -> str:
    return f"Basic {base64.b64encode(address.credentials.encode()).decode()}"


def _decode_key(secret: str) -> bytes:
    if not secret.startswith("whsec_"):
        return secret.encode()

    try:
        return base64.b64decode(secret.removeprefix("whsec_") + "==")
    except binascii.Error:
        raise StopError("the secret starts with whsec_, but the rest is not Base64; copy it again") from None


def _sign(message_id: str, content: bytes, key: bytes) -> dict[str, str]:
    at = str(int(time.time()))
    headers = {"webhook-id": message_id, "webhook-timestamp": at}
    if key:
        signature = hmac.digest(key, f"{message_id}.{at}.".encode() + content, hashlib.sha256)
        headers["webhook-signature"] = f"v1,{base64.b64encode(signature).decode()}"
    return headers


def _parse_retry_after(headers: Mapping[str, str]) -> float:
    """Return the seconds that the server asks to wait, or 0. A date is compared with the server's own clock."""
    value = headers.get("Retry-After", "").strip()
    if value.isdecimal():
        return float(value)

    until_s = _parse_date(value)
    if not until_s:
        return 0.0
    server_now_s = _parse_date(headers.get("Date", "")) or time.time()
    return max(0.0, until_s - server_now_s)


def _parse_date(text: str) -> float:
    try:
        parts = parsedate_tz(text)
        return float(mktime_tz(parts)) if parts else 0.0
    except ValueError, OverflowError:
        return 0.0  # A date that does not exist is ignored like any other invalid value.
