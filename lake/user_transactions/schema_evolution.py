"""Whether a column may get a wider type: all files of its table are then written anew (see `evolved_tables`).

Plain readers need each file to have its table's types (docs/adr/0005-lake-tables.md). `long` becomes
`double` only where every value in the table has an exact one.

**Bounds**: a table of at most `WIDENED_BYTES_MAX` of files.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import pyarrow.compute as pc

from edgewater.errors import LimitError, RejectError, quoted
from edgewater.limits import MIB
from lake.query.engine import run
from lake.query.raw_rows import stored_as
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import identifier as _name

__all__ = ["WIDENED_BYTES_MAX", "check_widening"]

WIDENED_BYTES_MAX = 1024 * MIB
_EXACT_MAX = 1 << 53


def check_widening(snapshot: Snapshot, table: str, wider: Mapping[str, str], gone: Collection[str] = ()) -> None:
    """RejectError: the files of `table`, of which those at the paths `gone` are taken out, cannot be written anew with
    the columns in `wider` (name -> type)."""
    if table not in snapshot.tables:
        return  # made by a transaction that is not applied yet: what its rows have is seen when they are written anew
    files = snapshot.file_list(table)
    if gone and set(files["path"].to_pylist()) == set(gone):
        return  # what is replaced altogether need not be read
    size = int(pc.sum(files["size_bytes"], min_count=0).as_py()) if files.num_rows else 0
    if size > WIDENED_BYTES_MAX:
        raise LimitError(
            f"bytes of table {table}, which would be written anew for {', '.join(wider)} to be {_kinds(wider)},",
            size,
            WIDENED_BYTES_MAX,
            "send the type that the table has, or another column or stream",
        )
    types = {column.name: column.type for column in snapshot.stored_columns(table)}
    doubtful = [name for name, kind in wider.items() if kind == "double" and types.get(name) == "long"]
    if not doubtful or not files.num_rows:
        return
    relation = snapshot.stored(table, files)
    ends = ", ".join(f"min({_name(name)}), max({_name(name)})" for name in doubtful)
    found = run([relation], f"SELECT {ends} FROM {stored_as(relation)}").arrow()  # noqa: S608 - quoted
    for index, name in enumerate(doubtful):
        low, high = found.column(2 * index)[0].as_py(), found.column(2 * index + 1)[0].as_py()
        if low is not None and (low < -_EXACT_MAX or high > _EXACT_MAX):
            raise RejectError(
                f"column {quoted(name)} of table {table} is long (int64) and has values from {low} to {high}, of which "
                "double has not all beyond 2^53; these rows have double: send whole numbers, or another column"
            )


def _kinds(wider: Mapping[str, str]) -> str:
    return "/".join(dict.fromkeys(wider.values()))
