"""What steps with a memory returned, as rows for the lake's tables and for its dead letters."""

from __future__ import annotations

from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.tables.schema import DEAD_LETTERS
from stream_jobs.jobs.keyed_state import Found, Row, table_of

__all__ = ["fitting_results", "letters_of"]

_UNFIT = (RejectError, pa.ArrowException, OverflowError, TypeError)


def fitting_results(lake: Commits, found: Found) -> dict[str, pa.Table]:
    """The results as their tables take them; those that they do not take are added to the failures."""
    tables = {}
    for table, given in found.results.items():
        if (rows := _added(lake, table, None, given, found)) is not None:
            tables[table] = rows
    return tables


def _added(
    lake: Commits, table: str, before: pa.Table | None, given: list[dict[str, Any]], found: Found
) -> pa.Table | None:
    try:
        rows = lake.check(table, table_of(given))
        return rows if before is None else pa.concat_tables([before, rows], promote_options="permissive")
    except _UNFIT as error:
        if len(given) == 1:
            found.failures.append((given[0], f"table {table} does not take this result: {error}"))
            return before
    middle = len(given) // 2
    return _added(lake, table, _added(lake, table, before, given[:middle], found), given[middle:], found)


def letters_of(job: str, failures: list[tuple[Row, str]]) -> pa.Table:
    """A dead letter for each row, or result, with its reason."""
    rows = []
    for row, why in failures:
        # A result may have anything under these names.
        origin = {name: row.get(name) for name in ("device", "epoch", "seq", "received_at") if why.startswith("step ")}
        rows.append({**origin, "payload": msgspec.json.encode(dict(row), enc_hook=repr), "reason": why, "job": job})
    return pa.Table.from_pylist(rows, DEAD_LETTERS)
