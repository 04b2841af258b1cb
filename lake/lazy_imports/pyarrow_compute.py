"""A stand-in for `pyarrow.compute` that imports it on first use.

The real module creates all its functions on import, which takes as long as a small query. Use it like this:

    import lake.lazy_imports.pyarrow_compute as pc
"""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    import pyarrow.compute

    value = getattr(pyarrow.compute, name)
    globals()[name] = value
    return value
