"""Cast the columns of a result whose types would lose their meaning on the way from DuckDB to Arrow.

DuckDB exports UHUGEINT as a signed number, and BIGNUM and BIT as their internal bytes. The last two become text.
UHUGEINT stays a number, as `md5_number(device) % 10` must, and a value that does not fit makes the query fail. Arrow's
wider decimals are no alternative, because neither Polars nor DuckDB reads them.
"""

import re
from collections.abc import Sequence

from lake.tables.sql_quoting import quote_identifier

_REPLACEMENTS = {"UHUGEINT": "HUGEINT", "BIGNUM": "VARCHAR", "BIT": "VARCHAR"}
_QUOTED_TEXT_OR_TYPE = re.compile(r""""[^"]*"|'[^']*'|\b\w+\b(?! )""")
"""In a nested type, a word that is followed by a space is the name of a field."""


def build_exact_projection(names: Sequence[str], types: Sequence[str]) -> str | None:
    """Return the SELECT list for a result with these columns, or None if they can be exported as they are."""
    exact_types = [_replace_types(sql_type) for sql_type in types]
    if exact_types == list(types):
        return None
    columns = []
    for index, name in enumerate(names):
        column = f"#{index + 1}"  # Names need not be unique.
        if exact_types[index] != types[index]:
            column = f"CAST({column} AS {exact_types[index]})"
        columns.append(f"{column} AS {quote_identifier(name)}")
    return ", ".join(columns)


def _replace_types(sql_type: str) -> str:
    return _QUOTED_TEXT_OR_TYPE.sub(lambda match: _REPLACEMENTS.get(match[0], match[0]), sql_type)
