"""Read the values of a JSON file in chunks."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, TextIO

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats.plan import CHUNK_ROWS

from .compression import DAMAGED_FILE_ERRORS, FileType
from .encodings import open_text

JSON_VALUE_MAX = 64 * limits.MIB
KEYS_MAX = 4096
_BETWEEN = re.compile(r"(?:[\s,\x1e\ufeff]+|(?:#|//)[^\n]*\n)*")


class JsonChunk(NamedTuple):
    """Pairs of a line number and a value. `is_only` says that the file has just this one value."""

    values: list[tuple[int, Any]]
    last_line: int
    is_only: bool = False


def json_chunks(path: Path, content: FileType, encoding: str, size: int = CHUNK_ROWS) -> Iterator[JsonChunk]:
    """Yield the values of a file in chunks. Raise StopError if one is too large, or if the only one is invalid.

    The file may be JSON lines, one array, or concatenated objects. In an array, items are counted instead of lines. A
    line of invalid JSON is returned as a string.
    """
    values: list[tuple[int, Any]] = []
    line = count = 0
    names: list[str] = []
    with open_text(path, content, encoding) as text:
        try:
            for line, parsed in _json_values(text, path):
                value = parsed
                count += 1
                if isinstance(value, list):
                    # A list of words before the first row is the header of the lists that follow.
                    if not (names or values) and all(isinstance(cell, str) and cell[:1].isalpha() for cell in value):
                        names = value
                        continue
                    value = dict(zip(names, value, strict=True)) if len(names) == len(value) else value

                # Keep the objects of one line in the same chunk, unless there are too many.
                if len(values) >= size and (line > values[-1][0] or len(values) >= 4 * CHUNK_ROWS):
                    yield JsonChunk(values, line - 1)
                    values = []
                values.append((line, value))
        except DAMAGED_FILE_ERRORS as error:
            raise StopError(f"file {path} is damaged: {error}; get a new copy") from None

    if values:
        _, last = values[-1]
        if count == 1 and isinstance(last, str):
            raise StopError(f"{path} {_explain_error(last)}")
        if isinstance(last, str):
            line += last.count("\n", 0, -1)
        yield JsonChunk(values, line, count == 1)


def _json_values(text: TextIO, path: Path) -> Iterator[tuple[int, Any]]:
    decode = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=lambda _: "").raw_decode
    data = text.read(limits.MIB)
    offset = _BETWEEN.match(data).end()  # type: ignore[union-attr]  # it matches the empty text
    in_array = data[offset : offset + 1] == "["
    offset += in_array

    at_eof = is_closed = False
    line = 1
    lines_counted_to = 0
    while True:
        offset = _BETWEEN.match(data, offset).end()  # type: ignore[union-attr]
        if not in_array:
            line += data.count("\n", lines_counted_to, offset)
        lines_counted_to = offset
        if in_array and data[offset : offset + 1] == ("[" if is_closed else "]"):
            # A program that appends each response of a server writes one array after the other.
            offset = offset + 1
            is_closed = not is_closed
            continue

        if offset >= len(data):
            if at_eof:
                return
            data = text.read(limits.MIB)
            offset = 0
            lines_counted_to = 0
            at_eof = not data
            continue

        try:
            value, end = decode(data, offset)
        except (json.JSONDecodeError, RecursionError) as error:
            if len(data) - offset >= JSON_VALUE_MAX and _is_at_end(error, data):
                raise StopError(
                    f"{path} has a JSON value of more than {JSON_VALUE_MAX // limits.MIB} MiB, the limit for one "
                    "value. Write each record on a line of its own, as with jq -c '.data[]'; such a file has no limit"
                ) from None

            # The value may continue in the unread part of the file. In JSON lines, a broken value ends with its line.
            end_of_line = data.find("\n", offset)
            can_read_more = not at_eof and len(data) - offset < JSON_VALUE_MAX
            is_object_line = not in_array and end_of_line >= 0 and data[offset] == "{"
            if can_read_more and (not is_object_line or _continues_on_next_line(data, offset, end_of_line)):
                # Doubling the text keeps the total cost of parsing a large value linear.
                more = text.read(max(limits.MIB, len(data) - offset))
                data = data[offset:] + more
                offset = 0
                lines_counted_to = 0
                at_eof = not more
                continue

            end = end_of_line + 1 if end_of_line >= 0 else len(data)
            yield line, data[offset:end]
            line += in_array
            offset = end
            continue

        # A number at the end of the text may have more digits in the unread part.
        if end == len(data) and not at_eof and not isinstance(value, (dict, list)):
            more = text.read(limits.MIB)
            data = data[offset:] + more
            offset = 0
            lines_counted_to = 0
            at_eof = not more
            continue

        yield line, value
        line += in_array
        offset = end


def _is_at_end(error: Exception, data: str) -> bool:
    """Return True if the value was valid up to the end of the text that has been read."""
    return isinstance(error, json.JSONDecodeError) and (error.pos > len(data) - 10 or "Unterminated" in error.msg)


def _continues_on_next_line(data: str, start: int, end: int) -> bool:
    """Return True if the object continues after its first line, as in pretty-printed JSON."""
    line = data[start:end].rstrip()
    return line.endswith(("{", "[", ","))


def _explain_error(text: str) -> str:
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        reason = error.msg.removesuffix(" at")
        return f"is not valid JSON: {reason} at character {error.pos + 1:,} of its first value; get a new copy"
    except RecursionError:
        return "is JSON that is nested too deeply"
    return "is JSON without objects"
