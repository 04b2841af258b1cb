"""Reject a SELECT that contains a COPY. DuckDB lets an instance overwrite every file that it may read."""

from __future__ import annotations

import re

from edgewater.errors import RejectError
from lake.query.sql_parser import parse_sql
from lake.query.syntax_tree import Node, walk_syntax_tree

__all__ = ["reject_hidden_writes"]

_MAY_WRITE = re.compile(r"copy|json_execute|query(?!_table)|u&", re.IGNORECASE)
"""Other SQL is not parsed. `u&` starts an identifier with Unicode escapes, which could spell these names."""
_READS_ONLY = "a query reads the lake's tables and nothing else"


def reject_hidden_writes(select: str) -> None:
    """Raise RejectError if `select` has a COPY in its WITH clause, or runs SQL that cannot be checked for one."""
    if not _MAY_WRITE.search(select):
        return
    tree = parse_sql(select)
    if tree["error"]:
        raise RejectError(f"{_READS_ONLY}, and this one cannot be checked: {tree['error_message']}")
    for node in walk_syntax_tree(tree):
        function = node.get("function_name", "").lower()
        if node.get("type") == "COPY_QUERY_NODE":
            raise RejectError(f"{_READS_ONLY}: COPY writes a file; use `edgewater lake query --output FILE`")
        if function == "json_execute_serialized_sql":
            raise RejectError(f"{_READS_ONLY}: {function}() could write a file; write its SQL as a subquery")
        if function == "query":
            reject_hidden_writes(_get_literal_argument(node))


def _get_literal_argument(call: Node) -> str:
    expressions = [argument["expression"] for argument in call["arguments"]]
    if len(expressions) != 1 or expressions[0]["class"] != "CONSTANT" or "text" not in expressions[0]["literal"]:
        raise RejectError(f"{_READS_ONLY}: query() takes one string literal, so that its SQL can be checked")
    return str(expressions[0]["literal"]["text"])
