"""The one import of DuckDB, which is loaded on first use. `make imports` limits who may take it from here."""

from __future__ import annotations

from typing import TYPE_CHECKING

from lake.lazy_imports.lazy_module import LazyModule

if TYPE_CHECKING:
    import duckdb
else:
    duckdb = LazyModule("duckdb")  # It takes 15 MB, and a worker without jobs rarely runs a query.

__all__ = ["duckdb"]
