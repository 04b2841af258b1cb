"""Rows with pictures and arrays whose contents follow from their device and number."""

import random
import struct
import zlib
from array import array
from collections.abc import Iterable

import pyarrow as pa

from tests.support.data.lake_rows import START_US

JPEG_START = b"\xff\xd8\xff\xe0"


def make_photo(device: str, number: int, size: int) -> bytes:
    """Return bytes that start like a JPEG and compress as badly."""
    return JPEG_START + random.Random(f"photo {device} {number}").randbytes(size - len(JPEG_START))


def make_wave(device: str, number: int, samples: int) -> array[float]:
    generator = random.Random(f"wave {device} {number}")
    return array("f", [generator.gauss(0, 1) for _ in range(samples)])


def build_png(width: int, height: int, colour: tuple[int, int, int]) -> bytes:
    """Return a valid PNG of one colour."""

    def chunk(kind: bytes, content: bytes) -> bytes:
        return struct.pack(">I", len(content)) + kind + content + struct.pack(">I", zlib.crc32(kind + content))

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0))
    pixels = chunk(b"IDAT", zlib.compress((b"\0" + bytes(colour) * width) * height))
    return b"\x89PNG\r\n\x1a\n" + header + pixels + chunk(b"IEND", b"")


def build_events(device: str, numbers: Iterable[int], *, photo_bytes: int = 2000, samples: int = 40) -> pa.Table:
    """Return one row a minute. Every third has no `wave`, and the first has an empty `spectrum`."""
    numbers = list(numbers)
    waves = [None if number % 3 == 2 else make_wave(device, number, samples).tolist() for number in numbers]
    return pa.table(
        {
            "ts": pa.array([START_US + number * 60_000_000 for number in numbers], pa.timestamp("us", tz="UTC")),
            "wave": pa.array(waves, pa.list_(pa.float32())),
            "spectrum": pa.array([[number / 7] * min(number, 3) for number in numbers], pa.list_(pa.float64())),
            "photo": [make_photo(device, number, photo_bytes) for number in numbers],
            "number": numbers,
            "device": [device] * len(numbers),
        }
    )
