"""Keep numpy out of services that run no Python code of users.

Edgewater does not depend on numpy, but pyarrow imports it if it is installed, which costs 8 MB in each process.
"""

from __future__ import annotations

import sys
from typing import Any

__all__ = ["hide_numpy"]

_HIDDEN = ("numpy", "pandas")  # pandas cannot be imported without numpy.


def hide_numpy() -> None:
    """Make this process behave as if numpy and pandas were not installed. Call this before importing pyarrow.

    Do nothing if pyarrow or numpy is already loaded, because they may import more of numpy later.
    """
    if "pyarrow" not in sys.modules and "numpy" not in sys.modules:
        sys.meta_path.insert(0, _HidingFinder())


class _HidingFinder:
    # None in `sys.modules` would also fail the import, but libraries take any entry there for a loaded module.
    def find_spec(self, name: str, _path: Any = None, _target: Any = None) -> None:
        if name in _HIDDEN:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
