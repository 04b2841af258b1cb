"""The versions of the macros that a query calls. They are part of a plan's fingerprint, since its SQL has only calls.

Raise a version when an existing call can give another result. Jobs then recompute the results that are not frozen.
"""

from __future__ import annotations

import re
from functools import lru_cache

from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import find_argument, walk_syntax_tree

__all__ = ["list_macro_versions"]

_SERIES_VERSION = 3
_LIFETIME_VERSION = 2
"""The rule of `restarts := 'never'` has a version of its own, so that correcting it recomputes no other table."""
_RESTARTS_POSITION = 9
# Earlier releases have stored what this search finds, so it must also keep matching within strings.
_SERIES_CALL = re.compile(rf'\b({"|".join(SERIES_COLUMNS)})"?\s*\(', re.IGNORECASE)


@lru_cache(256)
def list_macro_versions(sql: str) -> tuple[tuple[str, int], ...]:
    if not _SERIES_CALL.search(sql):
        return ()

    versions = [("series macros", _SERIES_VERSION)]
    if _declares_lifetime_total(sql):
        versions.append(("lifetime totals", _LIFETIME_VERSION))
    return tuple(versions)


def _declares_lifetime_total(sql: str) -> bool:
    for node in walk_syntax_tree(parse_sql(sql)):
        if node.get("function_name", "").lower() == "counter_increase":
            restarts = find_argument(node, "restarts", _RESTARTS_POSITION)
            if any(part.get("text") == "never" for part in walk_syntax_tree(restarts)):
                return True
    return False
