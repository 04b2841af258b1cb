"""Read the common name and validity period of an X.509 certificate, without a library that devices would have to
install.

This parser is used only for the process's own certificate on local disk. Trust decisions are left to TLS. The layout is
that of RFC 5280, section 4.1.

Limits: only DER elements with one-byte tags and lengths of up to 4 bytes are supported.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from edgewater.errors import DecodeError

__all__ = ["CertificateInfo", "parse_certificate_info"]

_SEQUENCE, _SET, _VERSION = 0x30, 0x31, 0xA0
_UTC_TIME, _GENERALIZED_TIME = 0x17, 0x18
_COMMON_NAME = bytes([0x06, 3, 0x55, 0x04, 0x03])
_END = "-----END CERTIFICATE-----"


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """The common name of a certificate and its validity period in Unix seconds."""

    name: str
    from_s: int
    until_s: int

    def time_at_fraction(self, fraction: float) -> float:
        """Return the time at which this fraction of the validity period has passed."""
        return self.from_s + fraction * (self.until_s - self.from_s)


def parse_certificate_info(pem: str) -> CertificateInfo:
    """Parse the first certificate in `pem`. Raise DecodeError if it is invalid."""
    try:
        der = ssl.PEM_cert_to_DER_cert(pem[: pem.index(_END) + len(_END)].strip())
        _, certificate = next(_der_elements(der))
        _, signed = next(_der_elements(certificate))
        parts = [content for tag, content in _der_elements(signed) if tag != _VERSION]
        _serial, _algorithm, _issuer, validity, subject = parts[:5]
        start, end = (_parse_time(tag, content) for tag, content in _der_elements(validity))
        return CertificateInfo(_common_name(subject), start, end)
    except StopIteration:
        raise DecodeError("invalid certificate: it ends too early") from None
    except ValueError as error:
        raise DecodeError(f"invalid certificate: {error}") from None


def _der_elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and content of each DER element in `data`."""
    offset = 0
    while offset < len(data):
        if offset + 2 > len(data):
            raise ValueError("an element is truncated")
        tag, size = data[offset], data[offset + 1]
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
                _, value = next(_der_elements(pair[len(_COMMON_NAME) :]))
                return value.decode("utf-8")
    raise ValueError("its subject has no common name")
