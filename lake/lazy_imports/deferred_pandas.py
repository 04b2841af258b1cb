"""Keep pyarrow from importing pandas until something else imports it.

If pandas is installed, pyarrow imports it when it first converts a Python value. That accounts for a third of a
command's run time and 40 MB of a worker's memory. If that first import fails, pyarrow tries again only when a DataFrame
is requested.
"""

from __future__ import annotations

import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

__all__ = ["defer_pandas_import"]


def defer_pandas_import() -> None:
    """Hide pandas from pyarrow's first import attempt. Functions and jobs can still import and use pandas normally.

    Call this only in Edgewater's own processes, before they start threads.
    """
    if "pandas" in sys.modules or any(isinstance(finder, _PandasImportHook) for finder in sys.meta_path):
        return
    import pyarrow as pa

    finder = _PandasImportHook()
    sys.meta_path.insert(0, finder)
    pa.scalar(0)
    finder.hides = False


class _PandasImportHook:
    """An import hook that first hides pandas, and later makes pyarrow detect it when it is really imported."""

    hides = True

    def find_spec(self, name: str, _path: Any = None, _target: Any = None) -> ModuleSpec | None:
        if name != "pandas":
            return None
        if self.hides:
            raise ModuleNotFoundError("No module named 'pandas'", name=name)
        sys.meta_path.remove(self)  # Finders need no base class.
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
