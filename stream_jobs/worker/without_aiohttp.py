"""Import Faust without aiohttp, which takes 7 MB in each worker.

Faust imports aiohttp's client class for its type annotations. A worker uses neither Faust's web server nor its client.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

__all__ = ["placeholder_for_aiohttp"]

_CLIENT = "aiohttp.client"


@contextmanager
def placeholder_for_aiohttp() -> Iterator[None]:
    """Provide a placeholder for that class inside the block. Jobs can import the real aiohttp before or after it."""
    if _CLIENT in sys.modules:
        yield
        return
    placeholder = sys.modules[_CLIENT] = ModuleType(_CLIENT)
    vars(placeholder)["ClientSession"] = type("ClientSession", (), {})
    try:
        yield
    finally:
        del sys.modules[_CLIENT]
