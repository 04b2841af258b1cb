"""Find out whether a job's table is computed from windows that are still filling.

The newest window of `hop` or `time_bucket` may hold one reading, which then passes for the mean of a whole window.
Only the definitions are examined. Rows from the future prove nothing: a forecast has them too, and a window that is
dated by its start has none.

Limits: any HAVING is trusted to leave out unfinished windows, and no other filter is recognized.
"""

import functools
from collections.abc import Sequence

from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.catalog import CatalogEntry

_BUCKET_FUNCTIONS = frozenset({"time_bucket", "date_trunc"})


def find_unfinished_source(catalog: Sequence[CatalogEntry], table: str) -> str | None:
    """Return the name of a query with unfinished windows that `table` reads, directly or through other tables."""
    pending = [table.lower()]
    visited = set(pending)
    while pending:
        name = pending.pop()
        for entry in catalog:
            # A final query writes each result only after its end.
            if entry.name.lower() != name or entry.kind in ("final", "paused"):
                continue
            if entry.query and _has_unfinished_windows(entry.query):
                return entry.name

            sources = {source.lower() for source in entry.reads} - visited
            visited |= sources
            pending += sorted(sources)
    return None


@functools.lru_cache(maxsize=256)
def _has_unfinished_windows(query: str) -> bool:
    selects = (node for node in walk_syntax_tree(parse_sql(query)) if node.get("type") == "SELECT_NODE")
    return any(_groups_by_window(select) and not select["having"] for select in selects)


def _groups_by_window(select: Node) -> bool:
    is_grouped = select["group_expressions"] or select["aggregate_handling"] == "FORCE_AGGREGATES"
    if not is_grouped:
        return False

    # A bucket under another name may be a baseline, such as yesterday's mean.
    times = [column for column in select["select_list"] if column["alias"].lower() == "ts"]
    return "hop" in _list_functions(select["from_table"]) or not _BUCKET_FUNCTIONS.isdisjoint(_list_functions(times))


def _list_functions(tree: object) -> set[str]:
    return {node["function_name"].lower() for node in walk_syntax_tree(tree) if "function_name" in node}
