"""Count what a file contains without the code that splits it into rows, so that the rows can be checked against it.

A text file is counted in digits, and a JSON file in leaves. Neither count depends on the delimiter, the quotes or the
nesting that the plan assumes.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TextIO

from edgewater import limits
from edgewater.file_formats.plan import TableFormat
from edgewater.file_formats.reading.compression import FileType
from edgewater.file_formats.reading.encodings import open_text
from edgewater.file_formats.reading.number_formats import cell_shape, is_number
from edgewater.file_formats.reading.spreadsheet_rows import excel_sheets

_LINES_ABOVE_MAX = 1000
_LINE_CHARACTERS_MAX = 4096
_KEYS_MAX = 10_000
_NOT_DIGITS = bytes(byte for byte in range(256) if not 48 <= byte <= 57)
_COMMENT = re.compile(r"""^[ \t"']*(?:#|//).*""", re.MULTILINE)
_JSON_LEAF = re.compile(r'(?:"([^"]*)"\s*:\s*)?(?:"([^"]*)"(\s*:)?|(-?9[9.eE+-]*|true|false))')


class TextCensus(NamedTuple):
    """The non-blank lines above a table's rows, and the digits and comments from the first row on."""

    above: list[str]
    digits: int = 0
    """The digits outside comments."""
    comments: int = 0
    first_comment: str = ""


def count_digits(text: str) -> int:
    """Return the number of ASCII digits in a text."""
    return len(text.encode("utf-8", "replace").translate(None, _NOT_DIGITS))


def count_text(path: Path, table: TableFormat) -> TextCensus:
    """Count a delimited text file. For a sheet, only the rows above the table are returned."""
    above: deque[str] = deque(maxlen=_LINES_ABOVE_MAX)
    if table.format == "excel" and table.first_line > 2:
        rows = islice(excel_sheets(path)[table.member](), table.first_line - 1)
        above.extend("\t".join(row)[:_LINE_CHARACTERS_MAX] for row in rows)
    digits = comments = 0
    first_comment = ""
    if table.format == "csv":
        with open_text(path, FileType("text", table.packed, table.member, table.extent), table.encoding) as text:
            above.extend(text.readline(4 * limits.MIB)[:_LINE_CHARACTERS_MAX] for _ in range(table.first_line - 1))
            chunks = iter(lambda: text.read(limits.MIB) + text.readline(limits.MIB), "")
            for chunk in islice(text, table.last_line - table.first_line + 1) if table.last_line else chunks:
                digits += count_digits(chunk)
                if table.comments and (found := _COMMENT.findall(chunk)):
                    digits -= count_digits("".join(found))
                    comments += len(found)
                    first_comment = first_comment or found[0].strip()
    return TextCensus([line.strip() for line in above if re.search(r"\w", line)], digits, comments, first_comment)


def leaf_kind(shape: str) -> str:
    """Return the shape of a number, or "text" for any other leaf or cell."""
    return shape if is_number(shape) else "text"


def count_json_leaves(path: Path, table: TableFormat) -> Counter[tuple[str, str]]:
    """Return the number of non-empty leaves for each key (digits replaced by 9, empty in a list) and `leaf_kind`."""
    leaves: Counter[tuple[str, str]] = Counter()
    with open_text(path, FileType("text", table.packed, table.member, table.extent), table.encoding) as text:
        for chunk in _json_chunks(text):
            # With their digits replaced, most lines are equal.
            for line, lines in Counter(chunk.split("\n")).items():
                if line.lstrip().startswith(("#", "//")):
                    continue
                for (key, string, colon, bare), count in Counter(_JSON_LEAF.findall(line)).items():
                    if not colon and (string.strip() or bare):
                        leaves[key if len(leaves) < _KEYS_MAX else "", leaf_kind(bare or string)] += count * lines
    return leaves


def _json_chunks(text: TextIO) -> Iterator[str]:
    """Yield the shape of the text, without escaped quotes, in parts that end outside a string."""
    rest = ""
    while more := text.read(limits.MIB):
        chunk = cell_shape(rest + more).replace("\\\\", "_").replace('\\"', "_")
        end = chunk.rfind("\n") + 1
        if not end:
            end = chunk.rfind(",") + 1
            if chunk.count('"', 0, end) % 2:
                end = chunk.rfind('"', 0, end)
        if len(chunk) - end > 4 * limits.MIB:
            end = len(chunk)
        rest = chunk[end:]
        yield chunk[:end]
    yield rest
