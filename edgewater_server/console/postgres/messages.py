"""Encode and decode the messages of PostgreSQL's protocol 3.0. Nothing here reads or writes a socket.

The formats are in the chapter "Message Formats" of PostgreSQL's manual.
"""

import struct

from .errors import PostgresError

PROTOCOL_VIOLATION = "08P01"


def frame(kind: bytes, body: bytes = b"") -> bytes:
    """Return a complete message: its type, its length and `body`."""
    return kind + struct.pack("!i", len(body) + 4) + body


def encode_strings(*texts: str) -> bytes:
    """Return null-terminated strings. A null character inside one would end it early, so it is replaced."""
    return b"".join(text.replace("\0", "\ufffd").encode(errors="replace") + b"\0" for text in texts)


def encode_error(severity: str, error: PostgresError) -> bytes:
    """Return an ErrorResponse, or a NoticeResponse if `severity` is WARNING."""
    fields = [f"S{severity}", f"V{severity}", f"C{error.sqlstate}", f"M{error}"]
    if error.routine:
        fields.append(f"R{error.routine}")
    return frame(b"N" if severity == "WARNING" else b"E", encode_strings(*fields, ""))


class MessageReader:
    """Reads the fields of one message's body. Every method raises PostgresError if the body is malformed."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._position = 0

    def read_bytes(self, count: int) -> bytes:
        if not 0 <= count <= len(self._body) - self._position:
            raise PostgresError(PROTOCOL_VIOLATION, "insufficient data left in message")
        self._position += count
        return self._body[self._position - count : self._position]

    def read_uint16(self) -> int:
        return int.from_bytes(self.read_bytes(2))

    def read_uint32(self) -> int:
        return int.from_bytes(self.read_bytes(4))

    def read_int32(self) -> int:
        return int.from_bytes(self.read_bytes(4), signed=True)

    def read_string(self) -> str:
        end = self._body.find(b"\0", self._position)
        if end < 0:
            raise PostgresError(PROTOCOL_VIOLATION, "invalid string in message")
        try:
            return self.read_bytes(end + 1 - self._position)[:-1].decode()
        except UnicodeDecodeError:
            raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8"') from None

    def read_value(self) -> bytes | None:
        """Read a length and that many bytes. The length -1 means NULL."""
        length = self.read_int32()
        return None if length == -1 else self.read_bytes(length)

    def read_formats(self) -> list[bool]:
        """Read a list of format codes, and return whether each is binary."""
        codes = [self.read_uint16() for _ in range(self.read_uint16())]
        if codes and max(codes) > 1:
            raise PostgresError("22023", f"unsupported format code: {max(codes)}")
        return [code == 1 for code in codes]

    def expect_end(self) -> None:
        if self._position != len(self._body):
            raise PostgresError(PROTOCOL_VIOLATION, "invalid message format")
