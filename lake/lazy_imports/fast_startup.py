"""Speed up the start of a command that runs one query and exits, whose time is mostly spent on imports.

Half of that time goes to numpy. pyarrow imports numpy and dateutil if they are installed, but works without them. A
tenth goes to garbage collection, while modules load and when the process exits.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["fast_imports"]


@contextmanager
def fast_imports() -> Iterator[None]:
    """Block numpy and dateutil, and pause garbage collection. Use this around the code that first imports pyarrow.

    Do nothing if pyarrow or numpy is already loaded: then this is another program's process, or not the first call.
    """
    if "pyarrow" in sys.modules or "numpy" in sys.modules:
        yield
        return
    for name in ("numpy", "dateutil"):
        sys.modules.setdefault(name, None)  # type: ignore[arg-type] # None makes the import fail.
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
