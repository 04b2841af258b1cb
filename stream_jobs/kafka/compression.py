"""Compress and decompress the records of Kafka's batches, for the embedded log and for mappings of Kafka topics.

gzip and zstd come from the standard library. snappy and lz4 come from pyarrow, which costs about 40 MB of memory and is
imported only when a batch needs it.

Decompression accepts everything that clients write: snappy with or without Xerial framing, and any LZ4 frame.
Compression writes what every client can read: Xerial framing with 32 KiB blocks, and LZ4 frames with independent blocks
(the Java client accepts no others). See https://github.com/xerial/snappy-java and
https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md.
"""

import functools
import gzip
import io
import struct
import zlib
from typing import Any

from edgewater.errors import DecodeError
from edgewater.install_advice import advise_install

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
"""Codec names, indexed by their number in a batch's attributes."""
_NONE, _GZIP, _SNAPPY, _LZ4, _ZSTD = range(5)
_XERIAL_MAGIC = b"\x82SNAPPY\x00"
_XERIAL_HEADER = _XERIAL_MAGIC + struct.pack(">ii", 1, 1)
_XERIAL_BLOCK_BYTES = 32 * 1024
_LZ4_HEADER = b"\x04\x22\x4d\x18\x60\x40\x82"
"""Magic, version 1 with independent blocks, blocks of 64 KiB, and the checksum of these two bytes."""
_LZ4_BLOCK_BYTES = 64 * 1024
_LZ4_STORED = 1 << 31
_READ_BYTES = 256 * 1024


class MissingCodecError(DecodeError):
    """The batch is compressed with a codec whose library is not installed."""


@functools.cache
def _import_pyarrow() -> Any:
    try:
        import pyarrow as pa
    except ImportError:
        raise MissingCodecError(f"snappy and lz4 need pyarrow; {advise_install('stream')}") from None
    return pa


@functools.cache
def _import_zstd() -> Any:
    try:
        from compression import zstd
    except ImportError:
        raise MissingCodecError("this Python was built without libzstd; use one that has compression.zstd") from None
    return zstd


@functools.cache
def _get_codec(name: str) -> Any:
    return _import_pyarrow().Codec(name)


def decompress_records(codec: int, data: bytes, bytes_max: int) -> bytes:
    """Decompress `data`.

    Raise DecodeError if it is corrupt or expands to more than `bytes_max`, and MissingCodecError if the codec is not
    installed.
    """
    if codec == _NONE:
        return data
    try:
        if codec == _GZIP:
            payload = _read_stream(gzip.GzipFile(fileobj=io.BytesIO(data)), bytes_max)
        elif codec == _SNAPPY:
            payload = _decompress_snappy(data, bytes_max)
        elif codec == _LZ4:
            pa = _import_pyarrow()
            payload = _read_stream(pa.CompressedInputStream(pa.BufferReader(data), "lz4"), bytes_max)
        elif codec == _ZSTD:
            payload = _decompress_zstd(data, bytes_max)
        else:
            raise DecodeError(f"there is no compression type {codec}")
    except (zlib.error, EOFError, OSError, ValueError, struct.error) as error:
        raise DecodeError(f"records cannot be decompressed as {CODECS[codec]}: {error}") from None
    if len(payload) > bytes_max:
        raise DecodeError(f"records decompress to more than {bytes_max} bytes")
    return payload


def _read_stream(stream: Any, bytes_max: int) -> bytes:
    """Read to the end, or just past `bytes_max`. A single read would allocate that much for every batch."""
    parts = []
    size = 0
    with stream:
        while size <= bytes_max and (part := stream.read(_READ_BYTES)):
            parts.append(part)
            size += len(part)
    return b"".join(parts)


def _decompress_zstd(data: bytes, bytes_max: int) -> bytes:
    zstd = _import_zstd()
    try:
        return _read_stream(zstd.ZstdFile(io.BytesIO(data)), bytes_max)
    except zstd.ZstdError as error:
        raise DecodeError(f"records cannot be decompressed as zstd: {error}") from None


def _decompress_snappy(data: bytes, bytes_max: int) -> bytes:
    if not data.startswith(_XERIAL_MAGIC):
        return _decompress_snappy_block(data, bytes_max)
    parts: list[bytes] = []
    position = len(_XERIAL_HEADER)
    remaining = bytes_max
    while position < len(data):
        (length,) = struct.unpack_from(">I", data, position)
        position += 4
        block = data[position : position + length]
        if len(block) < length:
            raise DecodeError("snappy data ends early")
        parts.append(_decompress_snappy_block(block, remaining))
        remaining -= len(parts[-1])
        position += length
    return b"".join(parts)


def _decompress_snappy_block(block: bytes, bytes_max: int) -> bytes:
    """Decompress a raw snappy block. Its length prefix is checked first, so an oversized block is never expanded."""
    length = 0
    for count, byte in enumerate(block[:5]):
        length |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            break
    else:
        raise DecodeError("snappy block without a length")
    if length > bytes_max:
        raise DecodeError(f"records decompress to more than {bytes_max} bytes")
    payload: bytes = _get_codec("snappy").decompress(block, decompressed_size=length, asbytes=True)
    return payload


def compress_records(codec: int, data: bytes) -> bytes:
    """Compress `data`. Raise MissingCodecError if the codec is not installed."""
    if codec == _GZIP:
        return gzip.compress(data, 6, mtime=0)
    if codec == _SNAPPY:
        parts = [_XERIAL_HEADER]
        for start in range(0, len(data), _XERIAL_BLOCK_BYTES):
            block = _compress_with_arrow("snappy", data[start : start + _XERIAL_BLOCK_BYTES])
            parts += [struct.pack(">I", len(block)), block]
        return b"".join(parts)
    if codec == _LZ4:
        return _compress_lz4(data)
    if codec == _ZSTD:
        compressed: bytes = _import_zstd().compress(data, level=1)
        return compressed
    return data


def _compress_with_arrow(name: str, data: bytes) -> bytes:
    compressed: bytes = _get_codec(name).compress(data, asbytes=True)
    return compressed


def _compress_lz4(data: bytes) -> bytes:
    parts = [_LZ4_HEADER]
    for start in range(0, len(data), _LZ4_BLOCK_BYTES):
        plain = data[start : start + _LZ4_BLOCK_BYTES]
        block = _compress_with_arrow("lz4_raw", plain)
        if len(block) < len(plain):
            parts += [struct.pack("<I", len(block)), block]
        else:
            parts += [struct.pack("<I", len(plain) | _LZ4_STORED), plain]
    parts.append(struct.pack("<I", 0))
    return b"".join(parts)
