"""Walk the syntax tree that DuckDB's `json_serialize_sql` returns."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

__all__ = ["walk_syntax_tree"]


def walk_syntax_tree(tree: object) -> Iterator[dict[str, Any]]:
    """Yield every JSON object in `tree`, depth first."""
    if isinstance(tree, dict):
        yield tree
        for value in tree.values():
            yield from walk_syntax_tree(value)
    elif isinstance(tree, list):
        for value in tree:
            yield from walk_syntax_tree(value)
