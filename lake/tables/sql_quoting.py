"""Names and texts in SQL."""

from __future__ import annotations

__all__ = ["identifier", "literal"]


def identifier(name: str) -> str:
    """`name` of a table or column, as SQL writes it."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """`text` as a constant."""
    return "'" + text.replace("'", "''") + "'"
