"""Import the libraries that only some file formats need."""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import Any

from edgewater.errors import StopError
from edgewater.install_advice import advise_install

__all__ = ["import_optional"]


def import_optional(name: str, path: Path, file_kind: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        raise StopError(f"{path} is {file_kind}, which needs another library: {advise_install('import')}") from None
