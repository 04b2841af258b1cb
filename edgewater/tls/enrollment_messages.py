"""What a device and the CA say to each other: the one-time token, two requests, one answer.

    GET  /authorities   whom to trust; anybody may ask, and a device believes what has the token's fingerprint
    POST /enrol         Enrol: the token's secret and a signing request; Granted, or Refused
    POST /renew         Renew; the present certificate, shown in the TLS handshake, says who asks; Granted, or Refused

A token is `edgewater-1-` and base64url of checksum (4 bytes), fingerprint (SHA-256 of the CA's certificate),
secret, URL. The device so has to trust nothing beforehand, and its secret goes to nobody but the CA that made
it.

**Delivery**: the same token with the same key gets the same certificate again, so a lost answer costs another try.
**Bounds**: the sizes below; a token holds a URL of at most URL_CHARACTERS_MAX.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from typing import TypeVar
from urllib.parse import urlsplit

import msgspec

from edgewater.errors import DecodeError, SettingsError, quoted
from edgewater.protocol.decode_errors import UNREADABLE

__all__ = [
    "ANSWER_BYTES_MAX",
    "CA_SERVICE",
    "REQUEST_BYTES_MAX",
    "SECRET_BYTES",
    "Enrol",
    "Granted",
    "Refused",
    "Renew",
    "Token",
    "decode",
    "digest_of",
    "encode",
    "fingerprint_of",
    "host_and_port",
]

CA_SERVICE = "service:ca"
"""The name in the certificate of the CA service. The CA issues it to nobody else."""
REQUEST_BYTES_MAX = 16 * 1024
ANSWER_BYTES_MAX = 8 * 1024 * 1024
"""The list of what was revoked is in it: about 40 bytes a certificate."""
SECRET_BYTES = 20
URL_CHARACTERS_MAX = 300
_START = "edgewater-1-"
_CHECKSUM_BYTES = 4
_FINGERPRINT_BYTES = 32
T = TypeVar("T")


class Enrol(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Whoever has `secret` wants a certificate for the key of `request` (PKCS #10, PEM)."""

    secret: bytes
    request: str
    name: str = ""
    """What the device is called, for a token that is good for any; the others have a name."""


class Renew(msgspec.Struct, forbid_unknown_fields=True):
    """The holder trusts the CAs whose text has this SHA-256: only then may they issue what others show it."""

    trusts: bytes


class Granted(msgspec.Struct):
    """What belongs into the client certificate's folder, as PEM; an empty text: keep what is there."""

    certificate: str
    authorities: str
    revoked: str


class Refused(msgspec.Struct):
    """Why not, for a person."""

    reason: str


@dataclass(frozen=True, slots=True)
class Token:
    """A one-time token; its text is a secret."""

    url: str
    fingerprint: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"Token({self.url!r}, ***)"

    def text(self) -> str:
        """As a person copies it."""
        body = self.fingerprint + self.secret + self.url.encode()
        return _START + base64.urlsafe_b64encode(_checksum(body) + body).rstrip(b"=").decode()

    @classmethod
    def read(cls, text: str) -> Token:
        """The token that `text` is; DecodeError, which does not show it, when a part of it is missing."""
        text = "".join(text.split())
        wrong = "this is no whole token; copy all that `edgewater enroll` printed, from edgewater-1- on"
        coded = text.removeprefix(_START)
        if coded == text or len(text) > 2 * URL_CHARACTERS_MAX:
            raise DecodeError(wrong)
        try:
            data = base64.b64decode(coded + "=" * (-len(coded) % 4), altchars=b"-_", validate=True)
            body = data[_CHECKSUM_BYTES:]
            secret_end = _FINGERPRINT_BYTES + SECRET_BYTES
            url = body[secret_end:].decode()
            if data[:_CHECKSUM_BYTES] != _checksum(body) or not url:
                raise DecodeError(wrong)
            host_and_port(url)
        except (ValueError, SettingsError):
            raise DecodeError(wrong) from None
        return cls(url, body[:_FINGERPRINT_BYTES], body[_FINGERPRINT_BYTES:secret_end])


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]


def fingerprint_of(der: bytes) -> bytes:
    """Of a certificate."""
    return hashlib.sha256(der).digest()


def host_and_port(url: str) -> tuple[str, int]:
    """Of a CA's URL, `https://host[:port]`; SettingsError otherwise."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port = None, None
        parts = urlsplit("")
    plain = (
        parts.scheme == "https" and parts.path in ("", "/") and not (parts.query or parts.fragment or parts.username)
    )
    if not plain or not host or port == 0 or len(url) > URL_CHARACTERS_MAX:
        raise SettingsError(f"the authority's URL {quoted(url)} is not https://host:port")
    return host, port or 443


def digest_of(authorities: str) -> bytes:
    """What `Renew.trusts` says of them."""
    return hashlib.sha256(authorities.encode()).digest()


def encode(message: Enrol | Renew | Granted | Refused) -> bytes:
    """As JSON."""
    return msgspec.json.encode(message)


def decode(data: bytes, kind: type[T]) -> T:
    """A message of `kind`; DecodeError, without its content, when it is none."""
    try:
        return msgspec.json.decode(data, type=kind)
    except UNREADABLE:
        raise DecodeError(f"this is no {kind.__name__} message") from None
