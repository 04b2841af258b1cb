"""How a device or service gets its certificate, and how it keeps one.

    enroll  1. a key is made, and kept in `next/`, before anybody is asked: the same token works again after a crash
            2. the CA is asked who it is; what has the token's fingerprint is trusted, and nothing else
            3. over a connection that it vouches for, the token's secret buys a certificate for the key
            4. key and certificate take their place in the folder together (`edgewater/tls/identity_files.py`)
    join    the same with a line that is good for several devices; who is in already goes on
    renew   the present certificate, shown to the CA, is all that is needed; the key stays

The broker and other servers have certificates of the same CA, often for the same host. So a request is sent only to a
server whose certificate has the name `service:ca`.

**Delivery**: broken off anywhere, the folder has the old client certificate or the new one, and the same call may be
repeated. **Bounds**: ANSWER_BYTES_MAX an answer, TIMEOUT_S for each step of the network.
"""

from __future__ import annotations

import hashlib
import http.client
import logging
import socket
import ssl
import time
from pathlib import Path
from typing import Any

from edgewater.errors import DecodeError, RetryError, SettingsError, StopError, quoted
from edgewater.system.clock import moment
from edgewater.tls.certificate import Holder
from edgewater.tls.enrollment_messages import (
    ANSWER_BYTES_MAX,
    CA_SERVICE,
    Enrol,
    Granted,
    Refused,
    Renew,
    Token,
    decode,
    digest_of,
    encode,
    fingerprint_of,
    host_and_port,
)
from edgewater.tls.identity import client_context, holder_of
from edgewater.tls.identity_files import AUTHORITIES, CERTIFICATE, KEY, RENEWAL, REVOKED, adopt, make_next, replace_file
from edgewater.tls.join_token import Joining

from .openssl import make_key, make_request

__all__ = ["enroll", "expired", "join", "renew"]

TIMEOUT_S = 20.0
_END = "-----END CERTIFICATE-----\n"

log = logging.getLogger("edgewater.identity")


def enroll(text: str, directory: Path) -> Holder:
    """Make `directory` the client certificate that the token `text` allows. StopError says what a person has to do,
    RetryError that the same token may be tried again."""
    try:
        token = Token.read(text)
        text = token.text()
    except DecodeError as error:
        raise StopError(str(error)) from None
    adopt(directory)
    origin = _origin(token.url, text)
    if _text(directory / RENEWAL) == origin:
        # An earlier call with this token has done it, and was perhaps broken off before it could say so.
        return holder_of(directory)
    return _enroll(token, directory, origin)


def _origin(url: str, secret: str) -> str:
    """What the file for renewals says."""
    return f"{url}\ntoken {hashlib.sha256(secret.encode()).hexdigest()}\n"


def join(joining: Joining, directory: Path, device: str) -> Holder:
    """Make `directory` the client certificate of `device` at the CA of `joining`, where it is none of that yet. Errors
    as in `enroll`."""
    adopt(directory)
    token = joining.token
    origin = _origin(token.url, token.secret.hex())
    if _is_in(joining, directory, origin):
        # The server may have another address since.
        replace_file(directory / RENEWAL, origin)
        return holder_of(directory)
    return _enroll(token, directory, origin, device)


def _is_in(joining: Joining, directory: Path, origin: str) -> bool:
    """Whether the certificate there is of this CA, and may go on."""
    before = _text(directory / RENEWAL)
    try:
        if not before or time.time() >= holder_of(directory).until_s:
            return False
    except SettingsError:
        return False
    if before.splitlines()[1:] == origin.splitlines()[1:]:
        return True
    if not any(_is_named(pem, joining.token) for pem in _certificates(_text(directory / AUTHORITIES))):
        return False
    # Another line of the same CA: it may be there because the former certificate was revoked.
    try:
        _take(_ask_what_is_new(directory, joining.token.url), directory)
    except StopError as error:
        log.warning("%s; joining anew", error)
        return False
    except RetryError as error:
        log.warning("%s", error)
    return True


def _enroll(token: Token, directory: Path, origin: str, device: str = "") -> Holder:
    waiting = make_next(directory)
    if not (waiting / KEY).exists():
        replace_file(waiting / KEY, make_key())
    request = make_request(waiting / KEY)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=_vouched(token))
    granted = _ask(context, token.url, "/enrol", encode(Enrol(token.secret, request, device)))
    for name, content in ((REVOKED, granted.revoked), (AUTHORITIES, granted.authorities), (RENEWAL, origin)):
        replace_file(waiting / name, content)
    replace_file(waiting / CERTIFICATE, granted.certificate, check=lambda path: _fits(path, waiting / KEY))
    adopt(directory)
    return holder_of(directory)


def renew(directory: Path) -> Holder:
    """Fetch what is new for the client certificate in `directory`. RetryError: later again; StopError: a person has to
    act."""
    holder = holder_of(directory)
    if time.time() >= holder.until_s:
        raise StopError(expired(holder, directory))
    lines = _text(directory / RENEWAL).splitlines()
    if not lines:
        raise StopError(f"{directory / RENEWAL} is missing or empty; write the authority's URL into it")
    url = lines[0]
    if _take(_ask_what_is_new(directory, url), directory):
        # Asked once more, the authority knows that the new certificate works and the new authorities are trusted.
        _take(_ask_what_is_new(directory, url), directory)
    return holder_of(directory)


def _text(path: Path) -> str:
    return path.read_text("utf-8", "replace") if path.exists() else ""


def _ask_what_is_new(directory: Path, url: str) -> Granted:
    trusts = digest_of((directory / AUTHORITIES).read_text("utf-8"))
    return _ask(client_context(directory), url, "/renew", encode(Renew(trusts)))


def expired(holder: Holder, directory: Path) -> str:
    """What to do when it is too late to renew."""
    return (
        f"the certificate of {holder.name} was good until {moment(holder.until_s)}, and this machine's clock says "
        f"{moment(time.time())}; if that is right, make a token with `edgewater enroll {holder.name}` where the "
        f"authority is, and run `edgewater agent enroll TOKEN --identity {directory}` here"
    )


def _take(granted: Granted, directory: Path) -> bool:
    """Write what is new; whether anything is."""
    new = [
        replace_file(directory / REVOKED, granted.revoked),
        replace_file(directory / AUTHORITIES, granted.authorities),
    ]
    if granted.certificate:
        new.append(
            replace_file(directory / CERTIFICATE, granted.certificate, check=lambda path: _fits(path, directory / KEY))
        )
    return any(new)


def _fits(certificate: Path, key: Path) -> None:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(certificate, key)
    except ssl.SSLError:
        raise StopError(f"the authority sent a certificate that does not fit {key}; please report this") from None


def _vouched(token: Token) -> str:
    """The CA's certificate, by the fingerprint in the token: the connection itself proves nothing yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    for pem in _certificates(_ask(context, token.url, "/authorities", None).authorities):
        if _is_named(pem, token):
            return pem
    raise StopError(
        f"{token.url} is not the authority that made this token; somebody may be in between, or it has changed since: "
        "make another token"
    )


def _certificates(text: str) -> list[str]:
    return [pem + _END for pem in text.split(_END)[:-1]]


def _is_named(pem: str, token: Token) -> bool:
    """Whether the token has this certificate's fingerprint, or the beginning of it."""
    try:
        return fingerprint_of(ssl.PEM_cert_to_DER_cert(pem)).startswith(token.fingerprint)
    except ValueError:
        return False


def _ask(context: ssl.SSLContext, url: str, path: str, body: bytes | None) -> Granted:
    """POST `body`, or GET when there is none."""
    host, port = host_and_port(url)
    connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)
    try:
        connection.connect()
        if context.verify_mode != ssl.CERT_NONE:
            _check_ca_service(connection.sock, url)
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        data = response.read(ANSWER_BYTES_MAX)
        if response.status != http.client.OK:
            raise StopError(f"the authority at {url} refuses: {decode(data, Refused).reason}")
        return decode(data, Granted)
    except ssl.SSLError as error:
        raise RetryError(f"{url}: {_reason(error)}") from None
    except socket.gaierror:
        raise RetryError(f"{url}: there is no host {host}; check the network and its name service") from None
    except (OSError, http.client.HTTPException, DecodeError) as error:
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        raise RetryError(
            f"the authority at {url} does not answer: {reason}; check that `edgewater up` or `edgewater ca serve` runs "
            f"there, and that a firewall lets port {port} through"
        ) from None
    finally:
        connection.close()


def _check_ca_service(connection: ssl.SSLSocket, url: str) -> None:
    """Raise RetryError unless the verified certificate of the server is that of the CA service."""
    subject: Any = (connection.getpeercert() or {}).get("subject", ())
    names = [value for attributes in subject for key, value in attributes if key == "commonName"]
    if names != [CA_SERVICE]:
        raise RetryError(
            f"the server at {url} is not the CA service: its certificate is for {quoted(', '.join(names))}, not "
            f"{CA_SERVICE}. No request was sent; check the address, and which program listens on that port"
        )


def _reason(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"its certificate is not accepted: {error.verify_message}; this machine's clock says {moment(time.time())} "
            "(set it: sudo timedatectl set-ntp true)"
        )
    return f"the secure connection failed: {error.reason or error}; is this identity of another authority?"
