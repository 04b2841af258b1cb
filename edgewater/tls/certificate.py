"""Read X.509 certificates and revocation lists, without a library that devices would have to install.

This parser is used only for local files, and for certificates that OpenSSL has verified. The layouts are those of RFC
5280, sections 4.1 and 5.1.

Limits: only DER elements with one-byte tags and lengths of up to 4 bytes are supported.
"""

from __future__ import annotations

import base64
import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from edgewater.errors import DecodeError

_SEQUENCE = 0x30
_SET = 0x31
_VERSION = 0xA0
_EXTENSIONS = 0xA3
_UTC_TIME = 0x17
_GENERALIZED_TIME = 0x18
_COMMON_NAME = bytes([0x06, 3, 0x55, 0x04, 0x03])
_KEY_USAGE_PERIOD = bytes([0x06, 3, 0x55, 0x1D, 0x10])
_END = "-----END CERTIFICATE-----"
_LIST_BEGIN = "-----BEGIN X509 CRL-----"
_LIST_END = "-----END X509 CRL-----"


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """The common name of a certificate and its lifetime in Unix seconds.

    The lifetime is the validity period, unless the certificate is valid from 1970 on and states when it was issued.
    """

    name: str
    from_s: int
    until_s: int

    def time_at_fraction(self, fraction: float) -> float:
        """Return the time at which this fraction of the lifetime has passed."""
        return self.from_s + fraction * (self.until_s - self.from_s)


@dataclass(frozen=True, slots=True)
class CertificateId:
    """The common names of a certificate, which may be empty, and the DER values by which a list revokes it."""

    name: str
    issuer_name: str
    issuer: bytes
    serial: bytes


def parse_certificate_info(pem: str) -> CertificateInfo:
    """Parse the first certificate in `pem`. Raise DecodeError if it is invalid."""
    try:
        der = ssl.PEM_cert_to_DER_cert(pem[: pem.index(_END) + len(_END)].strip())
        _serial, _algorithm, _issuer, validity, subject = _certificate_fields(der)
        start, end = (_parse_time(tag, content) for tag, content in _der_elements(validity))
        start = start or _parse_issue_time(der)
        name = _common_name(subject)
    except ValueError as error:
        raise DecodeError(f"invalid certificate: {error}") from None
    if not name:
        raise DecodeError("invalid certificate: its subject has no common name")
    return CertificateInfo(name, start, end)


def parse_certificate_id(der: bytes) -> CertificateId:
    """Parse a peer's certificate. Raise DecodeError if it is invalid."""
    try:
        serial, _algorithm, issuer, _validity, subject = _certificate_fields(der)
        return CertificateId(_common_name(subject), _common_name(issuer), issuer, serial)
    except ValueError as error:
        raise DecodeError(f"invalid certificate: {error}") from None


def is_revoked(certificate: CertificateId, pem: str) -> bool | None:
    """Return whether a revocation list in `pem` has the certificate, or None if none of them is from its issuer.

    The lists' dates are ignored. Raise DecodeError if a list is damaged, unless another one has the certificate.
    """
    revoked = None
    damage = None
    for block in pem.split(_LIST_BEGIN)[1:]:
        try:
            der = base64.b64decode(block.partition(_LIST_END)[0])
            # A list that revokes nothing has no sequence of entries.
            _algorithm, issuer, *entries = (content for tag, content in _signed_elements(der) if tag == _SEQUENCE)
            if issuer != certificate.issuer:
                continue
            if any(_first_content(entry) == certificate.serial for _, entry in _der_elements(b"".join(entries))):
                return True
            revoked = False
        except ValueError as error:
            damage = error
    if damage is not None:
        raise DecodeError(f"invalid revocation list: {damage}")
    return revoked


def _certificate_fields(der: bytes) -> list[bytes]:
    """Return the serial number, algorithm, issuer, validity period and subject."""
    return [content for tag, content in _signed_elements(der) if tag != _VERSION][:5]


def _parse_issue_time(der: bytes) -> int:
    """Return the start of the private key usage period (RFC 3280, section 4.2.1.4), or 0 if there is none."""
    extensions = dict(_signed_elements(der)).get(_EXTENSIONS)
    if extensions is None:
        return 0

    for _, extension in _der_elements(_first_content(extensions)):
        if extension.startswith(_KEY_USAGE_PERIOD):
            *_, (_, period) = _der_elements(extension)
            return _parse_time(_GENERALIZED_TIME, _first_content(_first_content(period)))
    return 0


def _signed_elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    return _der_elements(_first_content(_first_content(der)))


def _first_content(data: bytes) -> bytes:
    for _, content in _der_elements(data):
        return content
    raise ValueError("it ends too early")


def _der_elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each DER element in `data`."""
    offset = 0
    while offset < len(data):
        if offset + 2 > len(data):
            raise ValueError("an element is truncated")
        tag = data[offset]
        size = data[offset + 1]
        offset += 2
        if size > 0x84 or size == 0x80:
            raise ValueError("a length has more than 4 bytes")
        if size > 0x80:
            length_bytes = size - 0x80
            size = int.from_bytes(data[offset : offset + length_bytes])
            offset += length_bytes
        if offset + size > len(data):
            raise ValueError("an element is longer than its container")
        yield tag, data[offset : offset + size]
        offset += size


def _parse_time(tag: int, content: bytes) -> int:
    text = content.decode("ascii")
    if tag == _UTC_TIME:
        text = ("19" if text[:2] >= "50" else "20") + text
    elif tag != _GENERALIZED_TIME:
        raise ValueError("its validity period is not a time")
    return int(datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp())


def _common_name(subject: bytes) -> str:
    for tag, names in _der_elements(subject):
        for _, pair in _der_elements(names) if tag == _SET else ():
            if pair.startswith(_COMMON_NAME):
                # Other CAs may use older encodings.
                return _first_content(pair[len(_COMMON_NAME) :]).decode("utf-8", "replace")
    return ""
