"""Answer the queries with which PostgreSQL's clients discover tables, columns and types.

DuckDB's own `pg_catalog` lacks much that clients ask for, so these queries run in a second database that has no data.
`routing.py` recognizes them, `rewriting.py` translates them, and `database.py` runs them on `tables.py` and
`functions.py`.
"""

from .database import CatalogDatabase
from .routing import is_catalog_query

__all__ = ["CatalogDatabase", "is_catalog_query"]
