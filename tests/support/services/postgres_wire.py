"""A client that sends single messages of PostgreSQL's protocol, to test what no driver would send or show.

It shares no code with the server, and also talks to a real PostgreSQL.
"""

import socket
import ssl
import struct
from collections.abc import Sequence
from typing import Self

from tests.support.services.postgres_port import PostgresPort
from tests.support.wait import DEADLINE_S

SSL_REQUEST = struct.pack("!ii", 8, 80877103)
SYNC = b"S\0\0\0\4"
FLUSH = b"H\0\0\0\4"


def message(kind: bytes, *fields: str | bytes) -> bytes:
    """Return a message. Strings get their terminator, and bytes are taken as they are."""
    body = b"".join(field.encode() + b"\0" if isinstance(field, str) else field for field in fields)
    return kind + struct.pack("!i", len(body) + 4) + body


def startup(version: int = 3 << 16, /, **parameters: str) -> bytes:
    return message(b"", struct.pack("!i", version), *(text for pair in parameters.items() for text in pair), "")


def query(sql: str) -> bytes:
    return message(b"Q", sql)


def parse(sql: str, name: str = "", types: Sequence[int] = ()) -> bytes:
    return message(b"P", name, sql, struct.pack(f"!H{len(types)}I", len(types), *types))


def bind(statement: str = "", portal: str = "", values: Sequence[bytes] = (), formats: Sequence[int] = ()) -> bytes:
    """Return a Bind with parameters as text. `formats` are those of the result."""
    encoded = b"".join(struct.pack("!i", len(value)) + value for value in values)
    result_formats = struct.pack(f"!H{len(formats)}H", len(formats), *formats)
    return message(b"B", portal, statement, struct.pack("!HH", 0, len(values)), encoded, result_formats)


def describe(kind: bytes, name: str = "") -> bytes:
    return message(b"D", kind, name)


def execute(portal: str = "", rows: int = 0) -> bytes:
    return message(b"E", portal, struct.pack("!i", rows))


def close(kind: bytes, name: str = "") -> bytes:
    return message(b"C", kind, name)


def _summarize(kind: str, body: bytes) -> str:
    """Return a message's type, and the parts that two correct servers agree on."""
    if kind in "EN":
        fields = {field[:1]: field[1:].decode() for field in body.split(b"\0")}
        return f"{fields[b'V']} {fields[b'C']}"
    if kind in "CSZ":
        return f"{kind} " + body.rstrip(b"\0").replace(b"\0", b"=").decode()
    if kind == "D":
        values, position = [], 2
        while position < len(body):
            length = max(0, int.from_bytes(body[position : position + 4], signed=True))
            values.append(body[position + 4 : position + 4 + length].decode(errors="replace"))
            position += 4 + length
        return "D " + "|".join(values)
    if kind == "T":
        columns, rest = [], body[2:]
        while rest:
            name, _, rest = rest.partition(b"\0")
            _, _, oid, _, _, format_code = struct.unpack_from("!IhIhih", rest)
            columns.append(f"{name.decode()}:{oid}" + ":binary" * format_code)
            rest = rest[18:]
        return "T " + "|".join(columns)
    return f"{kind} {body.hex()}" if kind in "RKtv" else kind


class WireClient:
    """A connection. `key` is the one for cancelling, once it has signed in."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.socket.settimeout(DEADLINE_S)
        self.key = b""

    @classmethod
    def connect(cls, port: PostgresPort, *, tls: bool = True, source: str = "127.0.0.1") -> Self:
        """Connect from the loopback address `source`."""
        client = cls(socket.create_connection((port.host, port.port), DEADLINE_S, (source, 0)))
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            client.start_tls(port)
        return client

    def start_tls(self, port: PostgresPort) -> None:
        self.socket.sendall(SSL_REQUEST)
        assert self.socket.recv(1) == b"S"
        self.socket = ssl.create_default_context(cafile=port.ca).wrap_socket(self.socket, server_hostname=port.host)

    @classmethod
    def sign_in(cls, port: PostgresPort, **settings: str) -> Self:
        client = cls.connect(port)
        answers = client.ask(startup(user=port.user, **settings), message(b"p", port.password))
        assert answers[-1] == "Z I", answers
        client.key = next(bytes.fromhex(answer[2:]) for answer in answers if answer.startswith("K "))
        return client

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, *messages: bytes) -> None:
        self.socket.sendall(b"".join(messages))

    def ask(self, *messages: bytes) -> list[str]:
        """Send `messages`, and return the answers up to the next ReadyForQuery, or up to "closed"."""
        self.send(*messages)
        return self.read_until_ready()

    def read_until_ready(self) -> list[str]:
        answers = [self.read()]
        while not answers[-1].startswith(("Z ", "closed")):
            answers.append(self.read())
        return answers

    def read(self) -> str:
        """Return a summary of the next message, or "closed"."""
        try:
            head = self._read(5)
            return _summarize(chr(head[0]), self._read(int.from_bytes(head[1:]) - 4))
        except ConnectionError, ssl.SSLError:
            return "closed"

    def _read(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if not (received := self.socket.recv(count - len(data))):
                raise ConnectionError
            data += received
        return data
