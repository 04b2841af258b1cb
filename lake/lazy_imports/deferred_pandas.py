"""pyarrow without pandas until somebody imports it.

pyarrow imports pandas, where it is installed, at the first Python value that it converts: a third of what a command
takes, and 40 MB of a worker. Once it has not found it, it looks again only where a DataFrame is asked for.
"""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

__all__ = ["pandas_later"]


def pandas_later() -> None:
    """For a process of our own, before it starts threads. Functions and jobs that import pandas get all of it."""
    if "pandas" in sys.modules or any(isinstance(finder, _Finder) for finder in sys.meta_path):
        return
    import pyarrow as pa

    finder = _Finder()
    sys.meta_path.insert(0, finder)
    pa.scalar(0)
    finder.hides = False


class _Finder:
    """Hides pandas; then makes pyarrow look again when it is imported."""

    hides = True

    def find_spec(self, name: str, _path: Any = None, _target: Any = None) -> ModuleSpec | None:
        if name != "pandas":
            return None
        if self.hides:
            raise ModuleNotFoundError("No module named 'pandas'", name=name)
        sys.meta_path.remove(self)  # finders need no base class
        spec = importlib.util.find_spec(name)
        if spec is None or spec.loader is None:
            return spec
        execute = spec.loader.exec_module

        def exec_module(module: ModuleType) -> None:
            execute(module)
            from pyarrow.lib import _pandas_api

            _ = _pandas_api.pd

        spec.loader.exec_module = exec_module  # type: ignore[method-assign]
        return spec
