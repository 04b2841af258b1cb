"""Take a new connection through TLS, the startup message and the request for a password.

The console stores scrypt hashes, which can answer neither SCRAM nor MD5. So the client sends the password itself, and
is asked for it only inside TLS.

Limits: until a client has signed in, each of its messages has at most STARTUP_BYTES_MAX.
"""

import re
import ssl
import struct
from dataclasses import dataclass, field

from edgewater.errors import quote_value

from .channel import Channel
from .errors import PostgresError
from .messages import PROTOCOL_VIOLATION, MessageReader, encode_strings, frame

STARTUP_BYTES_MAX = 10_000
_CANCEL_REQUEST = 80877102
_SSL_REQUEST = 80877103
_GSS_REQUEST = 80877104
_VERSION = 3 << 16
_CLEARTEXT_PASSWORD = 3
_OPTION = re.compile(r"\s*(?:-c\s*|--)([\w.-]+)=((?:\\.|[^\s\\])*)\s*")


@dataclass(frozen=True, slots=True)
class CancelRequest:
    """A request to cancel the query of the connection that was given `key`."""

    key: bytes


@dataclass(frozen=True, slots=True)
class SignInRequest:
    """A client's credentials, which are not verified yet, and the settings that its session starts with."""

    user: str
    password: str = field(repr=False)
    settings: dict[str, str]


def read_request(channel: Channel, tls: ssl.SSLContext) -> CancelRequest | SignInRequest:
    """Read what a new client wants. Raise PostgresError if it breaks the protocol or does not use TLS."""
    # A client may ask for each kind of encryption once, and for none after TLS has started.
    offered = {_SSL_REQUEST, _GSS_REQUEST}
    while True:
        reader = MessageReader(channel.read_packet(STARTUP_BYTES_MAX))
        code = reader.read_uint32()
        if code not in offered:
            break
        reader.expect_end()
        offered.remove(code)
        channel.send(b"S" if code == _SSL_REQUEST else b"N")
        channel.flush()
        if code == _SSL_REQUEST:
            channel.start_tls(tls)
            offered.clear()

    if code == _CANCEL_REQUEST:  # Most drivers send it without TLS.
        return CancelRequest(reader.read_bytes(8))

    major, minor = divmod(code, 1 << 16)
    if major != _VERSION >> 16:
        version = f"{major}.{minor}"
        raise PostgresError("0A000", f"unsupported frontend protocol {version}: server supports 3.0 to 3.0")
    if not channel.is_encrypted:
        raise PostgresError("28000", "this server requires TLS; connect with sslmode=verify-full")
    return _read_sign_in(channel, code, reader)


def _read_sign_in(channel: Channel, version: int, reader: MessageReader) -> SignInRequest:
    parameters = {}
    while name := reader.read_string():
        parameters[name] = reader.read_string()
    reader.expect_end()
    extensions = [name for name in parameters if name.startswith("_pq_.")]
    if extensions or version != _VERSION:
        channel.send(frame(b"v", struct.pack("!ii", _VERSION, len(extensions)) + encode_strings(*extensions)))
    user = parameters.pop("user", "")
    if not user:
        raise PostgresError("28000", "no user name was given; sign in as a user of the console")
    if parameters.pop("replication", "false").lower() not in ("false", "off", "no", "0"):
        raise PostgresError("0A000", "replication is not supported")
    options = parameters.pop("options", "")
    settings = {name: value for name, value in parameters.items() if name != "database" and name not in extensions}
    return SignInRequest(user, _ask_for_password(channel), _parse_options(options) | settings)


def _ask_for_password(channel: Channel) -> str:
    channel.send(frame(b"R", struct.pack("!i", _CLEARTEXT_PASSWORD)))
    channel.flush()
    kind, body = channel.read_message(STARTUP_BYTES_MAX)
    if kind != b"p":
        raise PostgresError(PROTOCOL_VIOLATION, f"expected password response, got message type {kind[0]}")
    reader = MessageReader(body)
    password = reader.read_string()
    reader.expect_end()
    return password


def _parse_options(text: str) -> dict[str, str]:
    """Return the settings in the startup parameter `options`, such as `-c TimeZone=Asia/Tokyo`."""
    settings = {}
    text = text.strip()
    while match := _OPTION.match(text):
        settings[match[1].replace("-", "_")] = re.sub(r"\\(.)", r"\1", match[2])
        text = text[match.end() :]
    if text:
        raise PostgresError("42601", f"invalid options {quote_value(text)}; write -c NAME=VALUE")
    return settings
