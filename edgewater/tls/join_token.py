"""The line by which another machine joins: `HOST:PORT#TOKEN`, the broker and what proves both sides to each other.

    192.168.1.5:8883#AbC...    TOKEN: base64url of checksum (4 bytes), port of the CA (2), the first FINGERPRINT_BYTES
                               of the SHA-256 of the CA's certificate, secret

The CA is on the broker's machine. One line is good for several machines, each of which says its own name.

**Bounds**: a line has at most CHARACTERS_MAX.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass

from edgewater.errors import DecodeError, SettingsError
from edgewater.protocol.mqtt_url import MqttAddress, parse_mqtt_url
from edgewater.system.listen_addresses import host_port

from .enrollment_messages import SECRET_BYTES, Token, host_and_port

__all__ = ["FINGERPRINT_BYTES", "Joining"]

FINGERPRINT_BYTES = 16
"""Enough that nobody finds another certificate with the same ones."""
CHARACTERS_MAX = 400
_CHECKSUM_BYTES = 4
_PORT_BYTES = 2


@dataclass(frozen=True, slots=True)
class Joining:
    """`broker` is where rows are sent, `token` what the CA beside it takes; the text of both is a secret."""

    broker: MqttAddress
    token: Token

    def text(self) -> str:
        """As a person copies it."""
        port = host_and_port(self.token.url)[1]
        body = port.to_bytes(_PORT_BYTES, "big") + self.token.fingerprint[:FINGERPRINT_BYTES] + self.token.secret
        coded = base64.urlsafe_b64encode(_checksum(body) + body).rstrip(b"=").decode()
        return f"{self.broker.place}#{coded}"

    @classmethod
    def read(cls, text: str) -> Joining:
        """What `text` says; DecodeError, which does not show it, when a part of it is missing."""
        wrong = (
            "--join needs all of HOST:PORT#TOKEN, as `edgewater up --host 0.0.0.0` printed it; `edgewater enroll` on "
            "that machine prints another"
        )
        place, _, coded = "".join(text.split())[:CHARACTERS_MAX].rpartition("#")
        try:
            data = base64.b64decode(coded + "=" * (-len(coded) % 4), altchars=b"-_", validate=True)
            broker = parse_mqtt_url(f"mqtts://{place}")
        except (ValueError, SettingsError):
            raise DecodeError(wrong) from None
        body = data[_CHECKSUM_BYTES:]
        port, rest = int.from_bytes(body[:_PORT_BYTES], "big"), body[_PORT_BYTES:]
        whole = len(rest) == FINGERPRINT_BYTES + SECRET_BYTES and data[:_CHECKSUM_BYTES] == _checksum(body) and port
        if not whole or broker.user is not None:
            raise DecodeError(wrong)
        url = f"https://{host_port(broker.host, port)}"
        return cls(broker, Token(url, rest[:FINGERPRINT_BYTES], rest[FINGERPRINT_BYTES:]))


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
