"""Find out from its syntax tree whether a query can reach data only through the views that it is given.

Such a query needs no list of allowed files, so its DuckDB instance can serve the next snapshot too (see `engine.py`).

Guarantees: a kind of query or of FROM item that `analysis.py` does not list as plain fails the check.
"""

from __future__ import annotations

from collections.abc import Sequence

from lake.query.relations import Relation, list_view_names
from lake.query.syntax.analysis import analyze_query

__all__ = ["reads_only_views"]


def reads_only_views(sql: str, relations: Sequence[Relation]) -> bool:
    """Return True if `sql`, and the SQL of the jobs' views among `relations`, read nothing but `relations`."""
    if any(relation.macros for relation in relations):
        return False  # The tree does not show what a macro reads.

    views = {name.lower() for relation in relations for name in list_view_names(relation)}
    job_selects = [relation.select or "" for relation in relations if relation.job]
    analyses = map(analyze_query, [sql, *job_selects])
    return all(analysis.is_plain and views.issuperset(analysis.tables) for analysis in analyses)
