"""Define the command-line options that describe a file's format where it cannot be detected."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from edgewater.file_formats import FileOptions

FILE_OPTIONS = {
    "time": ("COLUMN", "the timestamp column; repeat it for separate columns, from the largest part on"),
    "date-order": ("ORDER", "field order in dates such as 03/04/2024: dmy, mdy or ymd"),
    "time-unit": ("UNIT", "unit of numeric timestamps: s, ms, us, ns or days"),
    "interval": ("MINUTES", "interval length, if a column next to the date numbers the intervals of each day"),
    "start": ("TIME", "start time of a file whose timestamps count from 0, or have no date"),
    "repeated-hour": ("WHICH", "first or second, for a file that begins in the hour that repeats in autumn"),
    "missing": ("MARK", "mark of a missing reading: --missing=-999, MM, or wind=99 for one column; `none` keeps all"),
    "decimal": ("SIGN", "decimal separator: . or ,"),
    "delimiter": ("CHAR", "field delimiter: one character, tab or spaces"),
    "encoding": ("NAME", "text encoding, such as cp1252 or utf-16 (default: UTF-8)"),
    "sheet": ("NAME", "sheet of a workbook"),
    "header-line": ("LINE", "the line with the column names, or 0 for none; selects one of several tables"),
    "name-column": ("COLUMN", "the column with the name of each row's reading; a+b joins two columns"),
    "value-column": ("COLUMN", "the column with the value of each row's reading"),
    "columns": ("COLUMN", "read only this column; can be repeated"),
    "texts": ("COLUMN", "store this column only as text, so that 0417 or Off stays as it is; can be repeated"),
    "total-row": ("ACTION", "skip or keep a first or last row that is the sum of the others"),
    "accept": ("CHECK", "import in spite of this check's finding, as its question offers; can be repeated"),
}
"""The metavar and help text of each option. Each is a field of `file_formats.FileOptions`, and `--preview` may
suggest it.
"""
REPEATABLE_OPTIONS = ("time", "columns", "texts", "missing", "accept")


def add_file_options(group: argparse._ActionsContainer, names: Iterable[str]) -> None:
    """Add the options in `names` to a parser or argument group."""
    for name in names:
        metavar, help_text = FILE_OPTIONS[name]
        repeatable = name in REPEATABLE_OPTIONS
        group.add_argument(
            f"--{name}",
            action="append" if repeatable else "store",
            default=[] if repeatable else "",
            metavar=metavar,
            help=help_text,
        )


def parse_file_options(arguments: argparse.Namespace, names: Iterable[str] | None = None) -> FileOptions:
    """Build `FileOptions` from the parsed arguments, using only the options in `names` if it is given."""
    from edgewater.file_formats import FileOptions

    fields = FileOptions.__struct_fields__ if names is None else [name.replace("-", "_") for name in names]
    values: dict[str, Any] = {}
    for name in fields:
        value = getattr(arguments, name)
        values[name] = tuple(value) if isinstance(value, list) else value
    return FileOptions(**values)
