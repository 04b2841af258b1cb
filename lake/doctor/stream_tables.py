"""Find the tables in which the rows of a stream are in somebody's way, and name the devices that sent them.

A stream may hide a built-in view. Up to release 0.7, it could also hide the view of a job, and write to a loaded table
or to one of Edgewater's own.
"""

from collections.abc import Sequence
from typing import NamedTuple

from lake.damage.table_checks import abbreviate_names
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.own_tables import FROM_STREAM_SQL, OWN_TABLES, STATE_TABLES, has_provenance, is_usurped
from lake.tables.sql_quoting import quote_identifier
from lake.views.table_listing import BUILTIN_VIEWS


class StreamConflict(NamedTuple):
    """A table with rows of a stream. It is no problem if the user may have meant it."""

    table: str
    evidence: str
    fix: str
    is_problem: bool


def list_contested_tables(snapshot: InternalSnapshot) -> list[str]:
    """Return the tables that others have written under a name of Edgewater or of a job's view. No rows are read."""
    snapshot = snapshot.with_usurped_tables()
    job_views = {entry.name for entry in snapshot.catalog if entry.kind == "view"}
    names = STATE_TABLES.union(BUILTIN_VIEWS, job_views)
    tables = {table: snapshot.stored_columns(table) for table in sorted(names)}
    return [table for table, columns in tables.items() if has_provenance(columns) or is_usurped(table, columns)]


def find_stream_conflicts(snapshot: InternalSnapshot) -> list[StreamConflict]:
    """Describe each of `list_contested_tables()` that still has an effect."""
    snapshot = snapshot.with_usurped_tables()
    entries = {entry.name: entry for entry in snapshot.catalog}
    conflicts = []
    for table in list_contested_tables(snapshot):
        if not has_provenance(snapshot.stored_columns(table)):
            evidence = f"a user or a job has created Edgewater's own table {table}, so controls cannot work"
            fix = f"run `edgewater lake drop {table}`, and give your rows another table"
            conflicts.append(StreamConflict(table, evidence, fix, is_problem=True))
            continue

        fix = f"rename the stream, and run `edgewater lake drop {table}`"
        if table in STATE_TABLES:
            if evidence := _describe_own_table(snapshot, table):
                conflicts.append(StreamConflict(table, evidence, fix, is_problem=True))
            continue

        stream = _describe_stream(table, snapshot.distinct_values(table, "device"))
        if table not in entries:
            evidence = f"{stream} hides the built-in view {table} from all queries"
            conflicts.append(StreamConflict(table, evidence, f"if you need the view, {fix}", is_problem=False))
        elif entries[table].kind == "view":
            evidence = f"{stream} hides the view {table} of job {entries[table].job_name}"
            conflicts.append(StreamConflict(table, evidence, fix, is_problem=True))
    return conflicts


def find_mixed_tables(snapshot: InternalSnapshot) -> list[StreamConflict]:
    """Describe the users' tables that have rows of a stream beside other rows.

    The lake does not record which came first, and a user may add rows to the table of a stream.
    """
    excluded = OWN_TABLES.union(entry.name for entry in snapshot.catalog)
    conflicts = []
    for table in snapshot.tables:
        if table in excluded or not has_provenance(snapshot.columns(table)):
            continue
        if snapshot.has_rows(table, f"NOT ({FROM_STREAM_SQL})") and (devices := _list_senders(snapshot, table)):
            evidence = f"table {table} has rows of {_describe_stream(table, devices)} beside rows that no device sent"
            fix = f"if you have loaded it, `edgewater lake load {table} FILE --replace` repairs it"
            conflicts.append(StreamConflict(table, evidence, fix, is_problem=False))
    return conflicts


def _describe_own_table(snapshot: InternalSnapshot, table: str) -> str:
    """Return what a stream has done to a table of Edgewater's state, or "" if that is over."""
    devices = _list_senders(snapshot, table)
    stream = _describe_stream(table, devices)
    if is_usurped(table, snapshot.columns(table)):
        return f"{stream} has created Edgewater's own table {table}, so its rows are ignored and none can be added"
    return f"{stream} has added rows to Edgewater's own table {table}" if devices else ""


def _list_senders(snapshot: InternalSnapshot, table: str) -> list[str]:
    sql = f"SELECT DISTINCT device FROM {quote_identifier(table)} WHERE {FROM_STREAM_SQL} AND device IS NOT NULL"  # noqa: S608 - quoted
    return sorted(snapshot.query(sql).arrow()["device"].to_pylist())


def _describe_stream(table: str, devices: Sequence[str]) -> str:
    if not devices:
        return f"the stream {table}"
    return f"the stream {table} of {'device' if len(devices) == 1 else 'devices'} {abbreviate_names(devices)}"
