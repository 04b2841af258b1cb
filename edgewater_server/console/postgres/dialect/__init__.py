"""Rewrite a client's query of the lake, so that DuckDB gives the answer that PostgreSQL would.

`rewriter.py` walks the query's syntax tree, and applies the rules of the other modules. Most rules depend on the types
of their operands, which `context.py` gets from DuckDB. `refusals.py` has the calls that are not rewritten.

Guarantees: only the client's own SQL changes, so the views of jobs keep their meaning. The result is SQL like any
other, which passes the lake's guard. A rule gives PostgreSQL's result or an error.
"""

from .context import Context
from .rewriter import infer_open_parameters, rewrite_query

__all__ = ["Context", "infer_open_parameters", "rewrite_query"]
