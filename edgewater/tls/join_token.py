"""The join token `HOST:PORT#TOKEN`, with which a machine finds the broker and enrolls with the CA.

An example is `192.168.1.5:8883#AbC...`. HOST:PORT is the broker, and the CA runs on the same host. TOKEN is the
base64url of a checksum (4 bytes), the CA's port (2 bytes), the first FINGERPRINT_BYTES of the SHA-256 of the CA's
certificate, and the secret. The fingerprint authenticates the CA, and the secret authenticates the machine. Several
machines can use one join token, each under its own name.

Limits: a join token has at most CHARACTERS_MAX characters.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass

from edgewater.errors import DecodeError, SettingsError
from edgewater.protocol.mqtt_url import MqttAddress, parse_mqtt_url
from edgewater.system.network.listen_addresses import format_host_port

from .enrollment_messages import SECRET_BYTES, EnrollmentToken, decode_token_bytes, parse_ca_url

FINGERPRINT_BYTES = 16
"""Long enough that finding another certificate with the same prefix is infeasible."""
CHARACTERS_MAX = 400
_CHECKSUM_BYTES = 4
_PORT_BYTES = 2


@dataclass(frozen=True, slots=True)
class JoinToken:
    """The broker to send rows to, and the enrollment token for the CA on its host. The text form is a secret."""

    broker: MqttAddress
    token: EnrollmentToken

    def text(self) -> str:
        """Return the join token in the form that users copy."""
        port = parse_ca_url(self.token.url)[1]
        body = port.to_bytes(_PORT_BYTES, "big") + self.token.fingerprint[:FINGERPRINT_BYTES] + self.token.secret
        encoded = base64.urlsafe_b64encode(_checksum(body) + body).rstrip(b"=").decode()
        return f"{self.broker.host_and_port}#{encoded}"

    @classmethod
    def read(cls, text: str) -> JoinToken:
        """Parse a join token. Raise DecodeError, without revealing the text, if it is incomplete or invalid."""
        message = (
            "--join needs all of HOST:PORT#TOKEN, as `edgewater up --host 0.0.0.0` printed it; `edgewater enroll` on "
            "that machine prints another"
        )
        address, _, encoded = "".join(text.removeprefix("\N{BYTE ORDER MARK}").split())[:CHARACTERS_MAX].rpartition("#")
        try:
            data = decode_token_bytes(encoded)
            broker = parse_mqtt_url(f"mqtts://{address}")
        except (ValueError, SettingsError):
            raise DecodeError(message) from None
        body = data[_CHECKSUM_BYTES:]
        port = int.from_bytes(body[:_PORT_BYTES], "big")
        rest = body[_PORT_BYTES:]
        is_intact = len(rest) == FINGERPRINT_BYTES + SECRET_BYTES and data[:_CHECKSUM_BYTES] == _checksum(body) and port
        if not is_intact or broker.user is not None:
            raise DecodeError(message)
        url = f"https://{format_host_port(broker.host, port)}"
        return cls(broker, EnrollmentToken(url, rest[:FINGERPRINT_BYTES], rest[FINGERPRINT_BYTES:]))


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()[:_CHECKSUM_BYTES]
