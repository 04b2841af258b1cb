"""Import the libraries that only some file formats need, when a file needs them.

A device need not have them, so the import rules allow them in no other module of this package.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.install_advice import advise_install


def import_arrow_for_csv() -> Any:
    """Return pyarrow with its submodules `compute` and `csv`, or None if it is not installed."""
    try:
        import pyarrow.compute
        import pyarrow.csv
    except ImportError:
        return None
    return pyarrow


def import_arrow_for_parquet(path: Path) -> Any:
    """Return pyarrow with its submodule `parquet`. Raise StopError if it is not installed."""
    try:
        import pyarrow.parquet
    except ImportError:
        raise StopError(f"{path} is Parquet, which needs another library: {advise_install('import')}") from None
    return pyarrow


def import_calamine(path: Path) -> Any:
    """Return python_calamine. Raise StopError if it is not installed."""
    try:
        import python_calamine
    except ImportError:
        raise StopError(f"{path} is a spreadsheet, which needs another library: {advise_install('import')}") from None
    return python_calamine


def open_with_arrow(compression: str, path: Path) -> Any:
    """Open a compressed file with one of pyarrow's codecs. Raise StopError if pyarrow is not installed."""
    try:
        import pyarrow as pa
    except ImportError:
        raise StopError(
            f"file {path} is compressed with {compression}, which needs another library: {advise_install('import')}; "
            "or unpack it first"
        ) from None
    return pa.input_stream(str(path), compression=compression)
