"""Knows a file again by what is in it, also when it has another name, is packed anew, or has grown since.

A mark is how much of a file was there, and the SHA-256 of that: bytes of a text as it is unpacked, rows of a
spreadsheet or a Parquet file, whose bytes change everywhere when a row is added.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats.compression import DAMAGED, Content, content_of, opened
from edgewater.file_formats.row_readers import excel_sheets, parquet_chunks

__all__ = ["Mark", "marks_of"]


class Mark(NamedTuple):
    """The first `extent` bytes or rows of a file, and their digest."""

    extent: int
    digest: str


def marks_of(path: Path, extents: Iterable[int]) -> list[Mark]:
    """The marks of a file at these extents, as far as it reaches, and last the one of all of it. StopError: it cannot
    be read."""
    content, wanted = content_of(path), sorted(set(extents), reverse=True)
    digest, at, found = hashlib.sha256(), 0, []
    for piece, length in _pieces(path, content):
        start = 0
        while wanted and wanted[-1] <= at + length:
            extent = wanted.pop()
            # An extent counts the bytes of a text, but the rows of other files, where each piece is one row.
            end = extent - at if content.kind == "text" else (extent - at) * len(piece)
            digest.update(piece[start:end])
            start = end
            found.append(Mark(extent, digest.hexdigest()))
        digest.update(piece[start:])
        at += length
    if not found or found[-1].extent != at:
        found.append(Mark(at, digest.hexdigest()))
    return found


def _pieces(path: Path, content: Content) -> Iterator[tuple[bytes, int]]:
    """(bytes, how much of the file they are)."""
    if content.kind == "text":
        try:
            with opened(path, content) as file:
                while piece := file.read(limits.MIB):
                    yield piece, len(piece)
        except DAMAGED as error:
            raise StopError(f"file {path} is damaged: {error}; get it anew") from None
    elif content.kind == "excel":
        # A workbook grows in its longest sheet: that one is last.
        for rows in sorted(excel_sheets(path).values(), key=lambda rows: sum(1 for _ in rows())):
            for row in rows():
                yield repr(row).encode("utf-8", "surrogateescape"), 1
    else:
        for _, columns in parquet_chunks(path):
            for cells in zip(*columns, strict=True):
                yield repr(cells).encode("utf-8", "surrogateescape"), 1
