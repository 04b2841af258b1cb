"""Find the uses of a project's tables that cannot work, whatever rows arrive.

The temporary lake has the project's jobs and no rows. Correct queries fail there too, if they read a table that is
loaded later, or a column that a device or a step adds. So a query is judged only if its inputs have fixed columns.
"""

import logging
from collections.abc import Collection
from dataclasses import dataclass, field

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.settings.unmatched_names import list_examples
from lake.names.references import list_queryable_tables
from lake.query.errors import QueryTimeoutError, QueryTooLargeError, UnknownColumnError, UnknownTableError
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import walk_syntax_tree
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.saved_queries import parse_query
from lake.tables.schema import BUILTIN_TABLES, HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.views.all_readings_view import READINGS_ALL
from lake.views.latest_view import LATEST
from lake.views.table_listing import BUILTIN_VIEWS

_TIMEOUT_S = 10.0
_FIXED_VIEWS = (LATEST, HOURS, READINGS_ALL)
"""The other built-in views get a column for each reading or label."""


@dataclass(slots=True)
class ProjectOutline:
    """What the files of a project declare. Its jobs are registered in the temporary lake `scratch_lake`."""

    scratch_lake: str
    functions: list[str] = field(default_factory=list)
    other_tables: set[str] = field(default_factory=set)
    """The streams of the project's functions and mappings, and the tables of its real lake."""


class ProjectTables:
    """The tables of the temporary lake. Each `explain_` method returns "" unless the files prove a mistake."""

    def __init__(self, snapshot: InternalSnapshot, other_tables: Collection[str]) -> None:
        self.snapshot = snapshot
        self._queries = {entry.name: entry for entry in snapshot.catalog if entry.kind in ("view", "stored")}
        self._builtin_views = set(BUILTIN_VIEWS).difference(other_tables)  # A stream may have taken such a name.

        self._names = list_queryable_tables(snapshot).union(other_tables)
        for entry in snapshot.catalog:
            self._names.update((entry.name, *entry.reads))
        self._is_fixed = dict.fromkeys((*BUILTIN_TABLES, *self._builtin_views.intersection(_FIXED_VIEWS)), True)

    def is_query(self, table: str) -> bool:
        """Return True for a view or a stored query."""
        return table in self._queries or table in self._builtin_views

    def explain_job_name(self, table: str) -> str:
        """Return advice if `table` is only the name of a job."""
        tables = {entry.name for entry in self.snapshot.catalog if entry.job_name.lower() == table}
        if not tables or table in self._names:
            return ""
        return f"{table} is the name of a job, not of a table; name one of its tables: {list_examples(tables)}"

    def explain_failure(self, sql: str) -> str:
        """Return why the query cannot run."""
        for table in analyze_query(sql).tables:
            if reason := self.explain_job_name(table):
                return reason
        if not self._has_fixed_inputs(sql):
            return ""

        try:
            self._describe(sql)
        except QueryTimeoutError, QueryTooLargeError, UnknownTableError:
            return ""
        except RejectError as error:
            reason = str(error).removeprefix("the query failed: ").partition("\n")[0]
            return reason + self._list_input_columns(sql) if isinstance(error, UnknownColumnError) else reason
        return ""

    def _list_input_columns(self, sql: str) -> str:
        schemas = {table: self.find_table_columns(table) for table in analyze_query(sql).tables}
        return "".join(f"; {table} has {', '.join(schema.names)}" for table, schema in schemas.items() if schema)

    def explain_useless_retention(self, table: str) -> str:
        """Return why an age limit deletes no rows of `table`."""
        entry = self._queries.get(table)
        is_builtin_view = table in self._builtin_views and table != HOURS  # Hours are stored when minutes expire.
        if is_builtin_view or (entry is not None and entry.kind == "view"):
            return f"{table} is a view and stores no rows; name the tables that it reads"

        schema = None if entry is None else self.find_table_columns(table)
        if schema is not None and not any(map(pa.types.is_timestamp, schema.types)):
            return (
                f"{table} has no timestamp column, and rows do not expire by a date; "
                "select one, as in time_bucket(INTERVAL 1 DAY, ts) AS ts"
            )
        return self.explain_job_name(table)

    def find_table_columns(self, table: str) -> pa.Schema | None:
        """Return the columns of `table`, or None unless they are all known."""
        return self.find_columns(f"FROM {quote_identifier(table)}")

    def find_columns(self, sql: str) -> pa.Schema | None:
        """Return the columns of a query's result, or None unless they are all known."""
        has_star = any(node.get("class") == "STAR" for node in walk_syntax_tree(parse_query("the query", sql)))
        if has_star and not self._has_fixed_inputs(sql):
            return None

        try:
            return self._describe(sql)
        except RejectError:
            return None  # `explain_failure()` judges the error.

    def _describe(self, sql: str) -> pa.Schema:
        # The lake warns of each stored table that `sql` reads and that fails, which without rows proves nothing.
        lake_log = logging.getLogger("edgewater.lake")
        level = lake_log.level
        lake_log.setLevel(logging.ERROR)
        try:
            return self.snapshot.describe(sql, timeout_s=_TIMEOUT_S)
        finally:
            lake_log.setLevel(level)

    def _has_fixed_inputs(self, sql: str) -> bool:
        analysis = analyze_query(sql)
        inputs = analysis.possible_tables.intersection(self._names).union(analysis.tables)
        return analysis.is_known and all(map(self._has_fixed_columns, inputs))

    def _has_fixed_columns(self, table: str) -> bool:
        if table not in self._is_fixed:
            self._is_fixed[table] = False  # This also ends the recursion for a query that seems to read itself.
            if entry := self._queries.get(table):
                self._is_fixed[table] = self.find_columns(entry.query) is not None
        return self._is_fixed[table]
