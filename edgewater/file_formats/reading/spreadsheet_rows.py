"""Read the rows of a workbook's sheets as strings."""

from __future__ import annotations

import contextlib
import functools
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from edgewater import limits
from edgewater.errors import StopError

from .optional_libraries import import_calamine

WORKBOOK_BYTES_MAX = 512 * limits.MIB
"""For comparison, ten columns of a million rows, the most rows that a sheet can have, take 310 MiB."""


def excel_sheets(path: Path, *, typed: bool = False) -> dict[str, Callable[[], Iterator[list[Any]]]]:
    """Return, for each sheet's name, a function that yields its rows. The cells are strings, unless `typed` is set.

    A sheet is held in memory while it is read, so the workbook's size is limited to WORKBOOK_BYTES_MAX.
    """
    library = import_calamine(path)
    _check_size(path)
    try:
        book = library.CalamineWorkbook.from_path(str(path))
    except (library.CalamineError, OSError) as error:
        raise StopError(f"{path} cannot be read as a spreadsheet: {error}") from None

    def rows(name: str) -> Iterator[list[Any]]:
        try:
            sheet = book.get_sheet_by_name(name, load_merged_cells=False)
        except library.CalamineError as error:
            raise StopError(f"sheet {name!r} of {path} cannot be read: {error}") from None
        yield from ([] for _ in range(sheet.start[0] if sheet.start else 0))
        for row in sheet.iter_rows():
            yield row if typed else [_cell_text(cell) for cell in row]

    return {name: functools.partial(rows, name) for name in book.sheet_names}


def _check_size(path: Path) -> None:
    """Reject a workbook that is too large.

    A sheet needs about twice the size of its XML in memory, and the ZIP directory gives that size in advance.
    """
    size = path.stat().st_size
    with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
        size = sum(entry.file_size for entry in archive.infolist() if entry.filename.endswith(".xml"))
    if size > WORKBOOK_BYTES_MAX:
        raise StopError(
            f"{path} has {size / limits.MIB:,.0f} MiB of cells; the limit for a spreadsheet is "
            f"{WORKBOOK_BYTES_MAX // limits.MIB:,} MiB: save its sheets as CSV, which may be of any size"
        )


def _cell_text(cell: Any) -> str:
    if isinstance(cell, str):
        return cell
    if isinstance(cell, bool):
        return str(cell).lower()
    if isinstance(cell, float):
        return str(int(cell)) if cell.is_integer() and abs(cell) < 1e15 else repr(cell)
    return str(cell)
