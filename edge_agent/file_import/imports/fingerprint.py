"""Recognize a file by its content, even if it was renamed, recompressed or appended to.

A fingerprint is the length of a prefix of the file and the SHA-256 of that prefix. Text files are measured in
uncompressed bytes. Spreadsheets and Parquet files are measured in rows, because adding a row changes their bytes
everywhere.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats.reading.compression import (
    DAMAGED_FILE_ERRORS,
    FileType,
    detect_file_type,
    open_decompressed,
)
from edgewater.file_formats.reading.parquet_rows import parquet_chunks
from edgewater.file_formats.reading.spreadsheet_rows import excel_sheets


class Fingerprint(NamedTuple):
    """The digest of the first `extent` bytes or rows of a file."""

    extent: int
    digest: str


def compute_fingerprints(path: Path, extents: Iterable[int]) -> list[Fingerprint]:
    """Return a fingerprint for each of `extents` that lies within the file. The last one covers the whole file.

    Raise StopError if the file cannot be read.
    """
    content = detect_file_type(path)
    remaining = sorted(set(extents), reverse=True)
    digest = hashlib.sha256()
    position = 0
    fingerprints = []
    for chunk, length in _read_chunks(path, content):
        start = 0
        while remaining and remaining[-1] <= position + length:
            extent = remaining.pop()
            # Extents count bytes in text files. In other files they count rows, and each chunk is one row.
            end = extent - position if content.kind == "text" else (extent - position) * len(chunk)
            digest.update(chunk[start:end])
            start = end
            fingerprints.append(Fingerprint(extent, digest.hexdigest()))
        digest.update(chunk[start:])
        position += length
    if not fingerprints or fingerprints[-1].extent != position:
        fingerprints.append(Fingerprint(position, digest.hexdigest()))
    return fingerprints


def _read_chunks(path: Path, content: FileType) -> Iterator[tuple[bytes, int]]:
    """Yield each chunk of bytes to hash, together with its length in bytes (text files) or rows (other files)."""
    if content.kind == "text":
        try:
            with open_decompressed(path, content) as file:
                while chunk := file.read(limits.MIB):
                    yield chunk, len(chunk)
        except DAMAGED_FILE_ERRORS as error:
            raise StopError(f"file {path} is damaged: {error}; get a new copy") from None
    elif content.kind == "excel":
        # New rows are expected in the longest sheet, so it is hashed last.
        for rows in sorted(excel_sheets(path).values(), key=lambda rows: sum(1 for _ in rows())):
            for row in rows():
                yield repr(row).encode("utf-8", "surrogateescape"), 1
    else:
        for _, columns in parquet_chunks(path):
            for cells in zip(*columns, strict=True):
                yield repr(cells).encode("utf-8", "surrogateescape"), 1
