"""Collect the body of a request, and unpack it if it is compressed. No I/O.

Limits: the body has at most `bytes_max`, both as it is sent and unpacked. No more than that is ever unpacked.
"""

import zlib

from edgewater.errors import quote_value

from .refusals import RefusedRequestError

_GZIP_WINDOW_BITS = 16 + zlib.MAX_WBITS


class RequestBody:
    """A body that arrives in chunks. Every method raises RefusedRequestError if the body is not acceptable."""

    def __init__(self, encoding: str, declared_bytes: int, bytes_max: int) -> None:
        """`encoding` and `declared_bytes` are the headers Content-Encoding and Content-Length."""
        encoding = encoding.strip().lower()
        if encoding not in ("", "identity", "gzip", "x-gzip"):
            raise RefusedRequestError(415, f"Content-Encoding is {quote_value(encoding)}; send gzip, or no encoding")

        self._gzip = zlib.decompressobj(_GZIP_WINDOW_BITS) if encoding.endswith("gzip") else None
        self._bytes_max = bytes_max
        self._sent_bytes = 0
        self._content = bytearray()
        self._check_size(declared_bytes)

    def __len__(self) -> int:
        return len(self._content)

    def add(self, chunk: bytes) -> None:
        self._sent_bytes += len(chunk)
        self._check_size(self._sent_bytes)
        if self._gzip is None:
            self._content += chunk
            return

        while chunk:
            if self._gzip.eof:  # A gzip stream may have several members.
                self._gzip = zlib.decompressobj(_GZIP_WINDOW_BITS)
            try:
                self._content += self._gzip.decompress(chunk, self._bytes_max - len(self) + 1)
            except zlib.error as error:
                raise RefusedRequestError(400, f"the body is not valid gzip: {error}") from None
            self._check_size(len(self))
            chunk = self._gzip.unused_data

    def finish(self) -> bytes:
        """Return the complete, unpacked body."""
        if self._gzip is not None and self._sent_bytes and not self._gzip.eof:
            raise RefusedRequestError(400, "the body is not valid gzip: its end is missing")
        return bytes(self._content)

    def _check_size(self, size: int) -> None:
        if size > self._bytes_max:
            raise RefusedRequestError(
                413,
                f"the body has more than {self._bytes_max:,} bytes, packed or unpacked; send smaller batches, or raise "
                "[mapping] http_body_bytes_max",
            )
