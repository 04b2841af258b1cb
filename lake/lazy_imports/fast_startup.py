"""The start of a command that answers one question and ends: most of its time would go into imports.

Half of that is numpy, which pyarrow imports where it is installed and can do without, as it can without dateutil; a
tenth is Python looking for garbage among modules, while they are loaded and when the process ends.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

__all__ = ["quick_start"]


@contextmanager
def quick_start() -> Iterator[None]:
    """Around what loads pyarrow. Where it is loaded already, or numpy is, nothing is done: the process is somebody
    else's, or has been here before."""
    if "pyarrow" in sys.modules or "numpy" in sys.modules:
        yield
        return
    for name in ("numpy", "dateutil"):
        sys.modules.setdefault(name, None)  # type: ignore[arg-type] # as for a module that is not installed
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
