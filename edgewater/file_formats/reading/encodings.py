"""Decode a file strictly, as UTF-8 or in the encoding that the user gives.

The encoding is never guessed, because a file of readings has few words, and a wrong guess would garble a name silently.
"""

from __future__ import annotations

import codecs
import contextlib
import io
from collections.abc import Iterator
from pathlib import Path

from edgewater import limits
from edgewater.errors import SettingsError, StopError, quote_value

from .compression import FileType, open_decompressed, report_damage

DEFAULT_ENCODING = "utf-8"
_CHUNK_BYTES = limits.MIB
_SAMPLE_MARGIN_BYTES = 40


class UndecodableTextError(StopError):
    """A file has bytes that are not text in its encoding. `sample` has the part of the line around the first."""

    def __init__(self, path: Path, encoding: str, line: int, sample: bytes) -> None:
        self.subject = f"{path}: line {line} is not valid {encoding}, so it is damaged or the file has another encoding"
        self.sample = sample
        super().__init__(f"{self.subject}; correct that line, or give the file's --encoding")


@contextlib.contextmanager
def open_text(path: Path, content: FileType, encoding: str) -> Iterator[io.TextIOWrapper]:
    """Open the file as text, with its line endings preserved. An empty `encoding` means UTF-8.

    Raises:
        SettingsError: There is no such encoding.
        UndecodableTextError: The block has read bytes that are not text.
    """
    codec = _find_codec(encoding)
    with open_decompressed(path, content) as file:
        try:
            yield io.TextIOWrapper(io.BufferedReader(file, _CHUNK_BYTES), codec, newline="")  # type: ignore[type-var]
        except UnicodeError:
            line, sample = _locate_error(path, content, codec)
            raise UndecodableTextError(path, encoding or DEFAULT_ENCODING, line, sample) from None


def check_text(path: Path, content: FileType, encoding: str) -> None:
    """Decode the whole file, so that `open_text` raises its errors before any row is used."""
    with open_text(path, content, encoding) as text, report_damage(path):
        while text.read(_CHUNK_BYTES):
            pass


def give_same_text(path: Path, content: FileType, encodings: tuple[str, str], size: int) -> bool:
    """Return True if both encodings give the same text for the first `size` decompressed bytes."""
    decoders = [codecs.getincrementaldecoder(_find_codec(encoding))() for encoding in encodings]
    with open_decompressed(path, content) as file, report_damage(path):
        while chunk := file.read(min(size, _CHUNK_BYTES)):
            size -= len(chunk)
            try:
                first, second = (decoder.decode(chunk).removeprefix("\ufeff") for decoder in decoders)
            except UnicodeError:
                return False
            if first != second:
                return False
    return True


def _find_codec(encoding: str) -> str:
    try:
        # Unlike a lookup, this also refuses codecs that are not for text, such as hex.
        "".encode(encoding or DEFAULT_ENCODING)
    except (LookupError, ValueError):
        raise SettingsError(
            f"there is no encoding {quote_value(encoding)}; write it as utf-8, cp1252 or utf-16"
        ) from None
    name = codecs.lookup(encoding or DEFAULT_ENCODING).name
    return "utf-8-sig" if name == "utf-8" else name


def _locate_error(path: Path, content: FileType, codec: str) -> tuple[int, bytes]:
    """Return the number of the first line that cannot be decoded, and its bytes around the fault."""
    decoder = codecs.getincrementaldecoder(codec)()
    line_feeds = returns = 0
    sample = b""
    with open_decompressed(path, content) as file, report_damage(path):
        is_last = False
        while not is_last:
            chunk = file.read(_CHUNK_BYTES)
            is_last = not chunk
            try:
                text = decoder.decode(chunk, is_last)
            except UnicodeDecodeError as error:
                text = error.object[: error.start].decode(error.encoding, "replace")
                sample = _cut_sample(error.object, error.start)
                is_last = True
            except UnicodeError:
                # Before Python 3.13, utf-16 reports a missing byte order mark without a position.
                return 1, _cut_sample(chunk, 0)
            line_feeds += text.count("\n")
            returns += text.count("\r")
    return (line_feeds or returns) + 1, sample


def _cut_sample(data: bytes, position: int) -> bytes:
    before = data[max(0, position - _SAMPLE_MARGIN_BYTES) : position].rpartition(b"\n")[2].rpartition(b"\r")[2]
    after = data[position : position + _SAMPLE_MARGIN_BYTES].partition(b"\n")[0].partition(b"\r")[0]
    return before + after
