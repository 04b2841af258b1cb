"""A stand-in for a module that is imported on first use."""

from __future__ import annotations

import importlib
from typing import Any

__all__ = ["LazyModule"]


class LazyModule:
    """Has the attributes of the module `name`. Unlike `importlib.util.LazyLoader`, it is safe for several threads."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> Any:
        return getattr(importlib.import_module(self._name), attribute)
