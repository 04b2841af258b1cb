"""pyarrow.compute, loaded when something of it is used: it makes all of its functions then, which takes as long as a
small query.

    import lake.lazy_imports.pyarrow_compute as pc
"""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    import pyarrow.compute

    value = getattr(pyarrow.compute, name)
    globals()[name] = value
    return value
