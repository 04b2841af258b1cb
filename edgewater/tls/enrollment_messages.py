"""The enrollment token, and the messages between a device and the CA.

    GET  /authorities   The CA certificates. Anyone may ask; a device trusts the one with its token's fingerprint.
    POST /enrol         EnrollRequest: the token's secret and a certificate signing request.
    POST /renew         RenewRequest. The current certificate in the TLS handshake identifies the caller.
    POST /redate        RedateRequest. Anyone may ask, since the new certificate is for the same key.
    POST /readmit       ReadmitRequest. A signature identifies the caller, because TLS refuses its expired certificate.

These POST requests return a CertificateGrant or a CertificateRefusal. The install line also uses GET /install.py and
POST /bundle (`edgewater_server/fleet/ca/bootstrap.py`).

A token is `edgewater-1-` followed by the base64url of a checksum (4 bytes), the SHA-256 fingerprint of the CA's
certificate, the secret and the CA's URL. A device therefore needs no prior trust, and sends the secret only to the CA
that created it.

Guarantees: the same token with the same key gets the same certificate again, so a lost response can be retried.

Limits: REQUEST_BYTES_MAX and RESPONSE_BYTES_MAX. The URL in a token has at most URL_CHARACTERS_MAX.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass
from typing import NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec

from edgewater.errors import DecodeError, SettingsError, quote_value
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

REQUEST_BYTES_MAX = 16 * 1024
RESPONSE_BYTES_MAX = 8 * 1024 * 1024
"""A response includes the revocation list, which takes about 40 bytes for each certificate."""
SECRET_BYTES = 20
URL_CHARACTERS_MAX = 300
_PREFIX = "edgewater-1-"
_CHECKSUM_BYTES = 4
_FINGERPRINT_BYTES = 32
T = TypeVar("T")


class EnrollRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A request for a certificate for the key in `request` (PKCS #10, PEM), authorized by the token's `secret`."""

    secret: bytes
    request: str
    name: str = ""
    """The device's name, if the token is valid for any device. Other tokens are bound to a name."""


class RenewRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A renewal request. `trusts` is the SHA-256 of the CA certificates that the caller trusts.

    A new CA may issue the certificates that peers present to the caller only once the caller trusts that CA.
    """

    trusts: bytes


class RedateRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A request to replace the `certificate` (PEM) of `name`, which is not valid yet."""

    name: str
    certificate: str


class ReadmitRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A request to renew the expired `certificate` (PEM) of `name`. See `build_readmission_statement`."""

    name: str
    certificate: str
    signature: bytes


class CertificateGrant(msgspec.Struct, omit_defaults=True):
    """The PEM files for the identity folder. An empty string means that the existing file stays."""

    certificate: str
    authorities: str
    revoked: str
    time_us: int = 0
    """The CA's time, in the response to GET /authorities. Earlier releases send none."""
    unsure: bool = False
    """Whether neither a battery nor a time service vouches for `time_us`, so that the client should ask again soon."""
    standby_brokers: tuple[str, ...] = ()
    """The HOST:PORT of the brokers on a cluster's further hosts. Each response to a certificate's holder has all."""


class TimeAnswer(NamedTuple):
    """The CA's time, which is 0 if it is of an earlier release."""

    time_us: int
    is_unsure: bool = False


class CertificateRefusal(msgspec.Struct):
    """A rejection, with a reason for the user to read."""

    reason: str


@dataclass(frozen=True, slots=True)
class EnrollmentToken:
    """A one-time enrollment token. Its text form is a secret."""

    url: str
    fingerprint: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"Token({self.url!r}, ***)"

    def text(self) -> str:
        """Return the token in the form that users copy."""
        body = self.fingerprint + self.secret + self.url.encode()
        return _PREFIX + base64.urlsafe_b64encode(_checksum(body) + body).rstrip(b"=").decode()

    @classmethod
    def read(cls, text: str) -> EnrollmentToken:
        """Parse a token. Raise DecodeError, without revealing the text, if it is incomplete or invalid."""
        text = "".join(text.removeprefix("\N{BYTE ORDER MARK}").split())
        message = "the token is incomplete; copy all that `edgewater enroll` printed, starting with edgewater-1-"
        encoded = text.removeprefix(_PREFIX)
        if encoded == text or len(text) > 2 * URL_CHARACTERS_MAX:
            raise DecodeError(message)
        try:
            data = decode_token_bytes(encoded)
            body = data[_CHECKSUM_BYTES:]
            secret_end = _FINGERPRINT_BYTES + SECRET_BYTES
            url = body[secret_end:].decode()
            if data[:_CHECKSUM_BYTES] != _checksum(body) or not url:
                raise DecodeError(message)
            parse_ca_url(url)
        except (ValueError, SettingsError):
            raise DecodeError(message) from None
        return cls(url, body[:_FINGERPRINT_BYTES], body[_FINGERPRINT_BYTES:secret_end])


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]


def certificate_fingerprint(der: bytes) -> bytes:
    """Return the SHA-256 of a DER certificate."""
    return hashlib.sha256(der).digest()


def parse_ca_url(url: str) -> tuple[str, int]:
    """Return the host and port of `https://host[:port]`. Raise SettingsError for any other URL."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port = None, None
        parts = urlsplit("")
    is_bare_https = (
        parts.scheme == "https" and parts.path in ("", "/") and not (parts.query or parts.fragment or parts.username)
    )
    if not is_bare_https or not host or port == 0 or len(url) > URL_CHARACTERS_MAX:
        raise SettingsError(f"the CA's URL {quote_value(url)} is not https://host:port")
    return host, port or 443


def authorities_digest(authorities: str) -> bytes:
    """Return the digest of the CA certificates for `RenewRequest.trusts`."""
    return hashlib.sha256(authorities.encode()).digest()


def build_readmission_statement(certificate: str) -> bytes:
    """Return what a device signs with its key. The first line keeps other signatures from serving as this proof."""
    return f"edgewater: renew this expired certificate\n{certificate}".encode()


def encode(message: msgspec.Struct) -> bytes:
    """Encode a message as JSON."""
    return msgspec.json.encode(message)


def decode(data: bytes, kind: type[T]) -> T:
    """Decode a JSON message of type `kind`. Raise DecodeError, without revealing the content, if it is invalid."""
    try:
        return msgspec.json.decode(data, type=prepare_type(kind))
    except DECODE_ERRORS:
        raise DecodeError(f"invalid {kind.__name__} message") from None


def decode_token_bytes(encoded: str) -> bytes:
    """Decode URL-safe Base64 without padding. Raise ValueError for a character that is not Base64."""
    standard = encoded.replace("-", "+").replace("_", "/")
    return base64.b64decode(standard + "=" * (-len(standard) % 4), validate=True)
