"""Undo the escaping that keeps a spreadsheet from running the texts of an export as formulas."""

from __future__ import annotations

import re
from collections.abc import Sequence

_FORMULA = re.compile(r"[=+\-@\t\r\n＝＋－＠]")  # noqa: RUF001 - as in lake.output.output_formats
_SIGNED_NUMBER = re.compile(r"[+-][0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?")


def unescape_formula(cell: str) -> str:
    """Remove the apostrophe that keeps a spreadsheet from running a text as a formula."""
    return cell[1:] if cell[:1] == "'" and _FORMULA.match(cell, 1) else cell


def are_escaped(texts: Sequence[str]) -> bool:
    """Return True if some texts are escaped, and all that look like formulas are."""
    is_bare = any(_FORMULA.match(text) and not _SIGNED_NUMBER.fullmatch(text) for text in texts)
    return not is_bare and any(unescape_formula(text) != text for text in texts)
