"""The versions of the macros that a query calls. They are part of a plan's fingerprint, since its SQL has only calls.

Raise a version when an existing call can give another result. Jobs then recompute the results that are not frozen.
"""

import re
from functools import lru_cache

from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import find_argument, walk_syntax_tree

_SERIES_VERSION = 3
# The rules of `counter_increase` have versions of their own, so that correcting one recomputes no other table.
_LIFETIME_VERSION = 3
_GUESS_VERSION = 2
_DAILY_VERSION = 1
_RESTARTS_POSITION = 9
# Earlier releases have stored what this search finds, so it must also keep matching within strings.
_SERIES_CALL = re.compile(rf'\b({"|".join(SERIES_COLUMNS)})"?\s*\(', re.IGNORECASE)


@lru_cache(256)
def list_macro_versions(sql: str) -> tuple[tuple[str, int], ...]:
    if not _SERIES_CALL.search(sql):
        return ()

    versions = [("series macros", _SERIES_VERSION)]
    rules = _list_counter_rules(sql)
    if "never" in rules:
        versions.append(("lifetime totals", _LIFETIME_VERSION))
    if None in rules:
        versions.append(("guessed restarts", _GUESS_VERSION))
    if "daily" in rules:
        versions.append(("daily counters", _DAILY_VERSION))
    return tuple(versions)


def _list_counter_rules(sql: str) -> set[str | None]:
    """Return the values of `restarts` in the calls of `counter_increase`, with None for a call that guesses."""
    rules: set[str | None] = set()
    for node in walk_syntax_tree(parse_sql(sql)):
        if node.get("function_name", "").lower() == "counter_increase":
            restarts = find_argument(node, "restarts", _RESTARTS_POSITION)
            declared = [part["text"] for part in walk_syntax_tree(restarts) if part.get("text") in ("never", "daily")]
            rules.update(declared or [None])
    return rules
