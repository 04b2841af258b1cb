"""Walk the syntax tree that DuckDB's `json_serialize_sql` returns."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

__all__ = ["nodes_of"]


def nodes_of(tree: object) -> Iterator[dict[str, Any]]:
    """Yield every JSON object in `tree`, depth first."""
    if isinstance(tree, dict):
        yield tree
        for value in tree.values():
            yield from nodes_of(value)
    elif isinstance(tree, list):
        for value in tree:
            yield from nodes_of(value)
