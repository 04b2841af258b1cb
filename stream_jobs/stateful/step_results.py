"""Convert the results of stateful steps to rows for the lake's tables, and their failures to dead letters."""

from __future__ import annotations

from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.tables.schema import DEAD_LETTERS
from stream_jobs.jobs.keyed_state import Row, StatefulOutput, build_results_table

__all__ = ["build_failure_dead_letters", "conform_results"]

_CONVERSION_ERRORS = (RejectError, pa.ArrowException, OverflowError, TypeError)


def conform_results(lake: Commits, output: StatefulOutput) -> dict[str, pa.Table]:
    """Return the results conformed to their tables. Rows that a table rejects are added to `output.failures`."""
    tables = {}
    for table, results in output.results.items():
        if (rows := _append_accepted_rows(lake, table, None, results, output)) is not None:
            tables[table] = rows
    return tables


def _append_accepted_rows(
    lake: Commits, table: str, accepted: pa.Table | None, results: list[dict[str, Any]], output: StatefulOutput
) -> pa.Table | None:
    """Append `results` to `accepted`, and isolate by bisection those that the table rejects."""
    try:
        rows = lake.check(table, build_results_table(results))
        return rows if accepted is None else pa.concat_tables([accepted, rows], promote_options="permissive")
    except _CONVERSION_ERRORS as error:
        if len(results) == 1:
            output.failures.append((results[0], f"table {table} does not take this result: {error}"))
            return accepted
    middle = len(results) // 2
    return _append_accepted_rows(
        lake, table, _append_accepted_rows(lake, table, accepted, results[:middle], output), results[middle:], output
    )


def build_failure_dead_letters(job: str, failures: list[tuple[Row, str]]) -> pa.Table:
    """Return one dead letter for each failed input row or rejected result."""
    rows = []
    for row, reason in failures:
        # Only input rows have provenance. A result may have arbitrary values under these names.
        origin = {
            name: row.get(name) for name in ("device", "epoch", "seq", "received_at") if reason.startswith("step ")
        }
        rows.append({**origin, "payload": msgspec.json.encode(dict(row), enc_hook=repr), "reason": reason, "job": job})
    return pa.Table.from_pylist(rows, DEAD_LETTERS)
