"""What a certificate says of its holder: name and times, read without a library for X.509, which devices do not have.

Only one's own certificate is read here, from one's own disk; whom to trust is decided by TLS. Layout: RFC 5280, 4.1.

**Bounds**: of DER, what that layout needs: lengths of up to 4 bytes, tags of one byte.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from edgewater.errors import DecodeError

__all__ = ["Holder", "read_holder"]

_SEQUENCE, _SET, _VERSION = 0x30, 0x31, 0xA0
_UTC_TIME, _GENERALIZED_TIME = 0x17, 0x18
_COMMON_NAME = bytes([0x06, 3, 0x55, 0x04, 0x03])
_END = "-----END CERTIFICATE-----"


@dataclass(frozen=True, slots=True)
class Holder:
    """Whose certificate it is, and from when until when it holds (Unix seconds)."""

    name: str
    from_s: int
    until_s: int

    def at(self, share: float) -> float:
        """The moment after this share of its life."""
        return self.from_s + share * (self.until_s - self.from_s)


def read_holder(pem: str) -> Holder:
    """Of the first certificate in `pem`; DecodeError when it is none."""
    try:
        der = ssl.PEM_cert_to_DER_cert(pem[: pem.index(_END) + len(_END)].strip())
        _, certificate = next(_elements(der))
        _, signed = next(_elements(certificate))
        parts = [content for tag, content in _elements(signed) if tag != _VERSION]
        _serial, _algorithm, _issuer, validity, subject = parts[:5]
        start, end = (_time(tag, content) for tag, content in _elements(validity))
        return Holder(_common_name(subject), start, end)
    except StopIteration:
        raise DecodeError("this is no certificate: it ends too early") from None
    except ValueError as error:
        raise DecodeError(f"this is no certificate: {error}") from None


def _elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """(tag, content) of each DER element in `data`."""
    at = 0
    while at < len(data):
        if at + 2 > len(data):
            raise ValueError("half an element")
        tag, size = data[at], data[at + 1]
        at += 2
        if size > 0x84 or size == 0x80:
            raise ValueError("a length of more than 4 bytes")
        if size > 0x80:
            digits = size - 0x80
            size = int.from_bytes(data[at : at + digits])
            at += digits
        if at + size > len(data):
            raise ValueError("an element longer than what holds it")
        yield tag, data[at : at + size]
        at += size


def _time(tag: int, content: bytes) -> int:
    text = content.decode("ascii")
    if tag == _UTC_TIME:
        text = ("19" if text[:2] >= "50" else "20") + text
    elif tag != _GENERALIZED_TIME:
        raise ValueError("no time where one belongs")
    return int(datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp())


def _common_name(subject: bytes) -> str:
    for tag, names in _elements(subject):
        for _, pair in _elements(names) if tag == _SET else ():
            if pair.startswith(_COMMON_NAME):
                _, value = next(_elements(pair[len(_COMMON_NAME) :]))
                return value.decode("utf-8")
    raise ValueError("its subject has no common name")
