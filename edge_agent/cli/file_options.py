"""Options that say how a file is written, where it leaves that open."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from edgewater.file_formats import Options

__all__ = ["FILE_OPTIONS", "SEVERAL", "add_file_options", "file_options"]

FILE_OPTIONS = {
    "time": ("COLUMN", "the column of the time; twice for date and time of day"),
    "date-order": ("ORDER", "of dates such as 03/04/2024: dmy, mdy or ymd"),
    "time-unit": ("UNIT", "of times that are numbers: s, ms, us, ns or days"),
    "interval": ("MINUTES", "of a day, where a column beside the date numbers them"),
    "start": ("TIME", "when a file began that counts from 0"),
    "missing": ("NUMBER", "means no reading, as --missing=-999; none: all numbers are readings"),
    "decimal": ("SIGN", "the decimal sign: . or ,"),
    "delimiter": ("CHAR", "between cells: one character, tab or spaces"),
    "encoding": ("NAME", "of the text, as cp1252"),
    "sheet": ("NAME", "sheet of a workbook"),
    "name-column": ("COLUMN", "the column that names each row's reading"),
    "value-column": ("COLUMN", "the column of its value"),
    "columns": ("COLUMN", "take only this column; once for each"),
}
"""What `--preview` may answer with; each is a field of `table_files.Options`."""
SEVERAL = ("time", "columns", "missing")
"""Those that may be given more than once."""


def add_file_options(group: argparse._ActionsContainer, names: Iterable[str]) -> None:
    """Add some of them to a command."""
    for name in names:
        metavar, help_text = FILE_OPTIONS[name]
        several = name in SEVERAL
        group.add_argument(
            f"--{name}",
            action="append" if several else "store",
            default=[] if several else "",
            metavar=metavar,
            help=help_text,
        )


def file_options(arguments: argparse.Namespace, names: Iterable[str] | None = None) -> Options:
    """What a command line says of a file; only these options of it."""
    from edgewater.file_formats import Options

    wanted = Options.__struct_fields__ if names is None else [name.replace("-", "_") for name in names]
    given: dict[str, Any] = {}
    for name in wanted:
        value = getattr(arguments, name)
        given[name] = tuple(value) if isinstance(value, list) else value
    return Options(**given)
