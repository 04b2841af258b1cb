"""Read the input of a stateful step: any stream, table or view that has an incremental plan.

A key is named by the JSON array of its values. The same SQL names the key of an input row and of a result. If the input
of a stored step has no `device`, all its rows have the key [null].
"""

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from functools import cached_property
from itertools import pairwise

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.streams import ROW_KEY_COLUMN
from lake.derived import evaluation
from lake.derived.horizons import find_refusal
from lake.derived.plan import Plan
from lake.derived.planner import plan_in_snapshot
from lake.derived.result_types import find_storable_columns
from lake.derived.slicing import Slicer, run_in_plan_zone
from lake.query.engine import QueryLimits, Relation
from lake.query.relations import SQL_TYPES
from lake.snapshots.catalog import find_view_zone
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.progress import Progress, Retention, find_slot
from lake.snapshots.wide_view import WIDE, WideColumn
from lake.tables.row_regions import region_condition
from lake.tables.schema import columns_from_schema
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Region, Span, clip_region, merge_spans

from .history import HASH_MODULUS, History
from .protocol import StepDescription, encode_rows
from .row_labels import HASH, KEY, TIME, finish_hash, hash_columns, name_key
from .rows_ahead import KeptRows, RowsAhead, select_earliest
from .shared_reads import SharedReads
from .uncommitted_input import can_label, label_rows, select_uncommitted_rows
from .wide_rows import read_wide_rows

_TIE_COLUMNS = ("device", "epoch", "seq", "row")
_ROWS_AHEAD_MAX = 200_000
_QUERY_ROWS_MAX = 250_000
_parse_json = json.JSONDecoder().raw_decode


def plan_step_input(snapshot: InternalSnapshot, step: StepDescription) -> Plan:
    timezone = find_view_zone(snapshot.catalog, step.input)
    return plan_in_snapshot(snapshot, step.id, f"FROM {quote_identifier(step.input)}", timezone)


def check_step_input(step: StepDescription, plan: Plan, retentions: Mapping[str, Retention]) -> None:
    """Raise RejectError if `step` cannot read the input with this plan. An input that does not exist yet passes."""
    if plan.missing:
        return

    reads = f"step {step.name} reads {step.input}"
    if plan.full_refresh_reason:
        raise RejectError(
            f"{reads}, whose rows cannot be followed in the order of time ({plan.full_refresh_reason}); "
            "give it a table or view with a time column, or store the query with stored=True"
        )

    if refusal := find_refusal(plan, None, retentions):
        raise RejectError(f"{reads}, but {refusal}")
    expiring = {table for table, retention in retentions.items() if retention.age_s}
    if any(scan.neighbors and expiring & {*scan.source.tables} for scan in plan.scans):
        raise RejectError(f"{reads}, which needs earlier rows that retention deletes; give that query stored=True")


def create_history(step: StepDescription, key: str) -> History:
    """Return the empty history of a key, with its slot and device."""
    if "device" in step.key:
        values, _ = _parse_json(key)
        if len(values) == len(step.key) and isinstance(device := values[step.key.index("device")], str):
            return History(find_slot(device), device)
    return History(find_slot(key), None)


def find_or_add_history(
    step: StepDescription, slots: Container[int], histories: dict[str, History], key: str
) -> History | None:
    """Return the history of `key`, adding a new one to `histories`. Return None if the key is in another slot."""
    if (history := histories.get(key)) is None:
        history = create_history(step, key)
        if history.slot not in slots:
            return None
        histories[key] = history
    return history


def make_relation(name: str, rows: pa.Table) -> Relation:
    return Relation(name, columns_from_schema(rows.schema, name), None, rows=rows)


class StepInput:
    """The input of `step` in one snapshot. Methods raise RejectError if a query fails.

    `schemas` is a cache that saves a query if the step's next input gets it too. Set `has_few_new_rows` if the rows
    that follow a change are likely to be few, which saves another. With `reads`, steps share equal queries.
    """

    def __init__(
        self,
        snapshot: InternalSnapshot,
        step: StepDescription,
        limits: QueryLimits,
        schemas: dict[Plan, pa.Schema] | None = None,
        reads: SharedReads | None = None,
    ) -> None:
        self._reads = reads
        self._schemas = {} if schemas is None else schemas
        self.snapshot = snapshot
        self.step = step
        self.limits = limits
        self.plan = plan_step_input(snapshot, step)
        self.slicer = Slicer(snapshot, step.id, self.plan, Progress(), limits)
        self.has_few_new_rows = False
        self._ahead: RowsAhead | None = None
        self._has_too_many_rows = False
        self._wide_columns = self._list_wide_columns()
        """The columns for `wide_rows.py`. There are none for another input, or once the rows were too many."""

    @cached_property
    def committed(self) -> InternalSnapshot:
        """The snapshot in which results are compared and deleted. The step's next commit discards uncommitted ones."""
        return self.snapshot.without_uncommitted()

    @property
    def definition(self) -> str:
        """A value that changes whenever rows or keys can differ without a change to a table."""
        return f"{self.plan.fingerprint} {','.join(self.step.key)}"

    @property
    def is_by_device(self) -> bool:
        """True if a change to one device's rows affects only that device's keys."""
        return self.plan.device == "device" and "device" in self.step.key

    @cached_property
    def schema(self) -> pa.Schema:
        """The columns that the function gets."""
        schema = self._schemas.get(self.plan) or self.slicer.run(f"{self.slicer.select(())} LIMIT 0").schema
        self._schemas.clear()
        self._schemas[self.plan] = schema

        unknown = [name for name in self.step.key if name not in schema.names]
        if unknown and not self.step.is_batch:
            raise RejectError(
                f"{self.step.input} has no column {unknown[0]} for a key; it has {', '.join(schema.names)}"
            )
        return schema

    @property
    def time_column(self) -> str:
        """The name of the column that orders the rows, in the letter case of `schema`."""
        time = self.plan.time or ""
        return next((name for name in self.schema.names if name.lower() == time.lower()), time)

    def select(self, region: Region) -> str:
        """Return a SELECT of the rows in `region`, with the additional columns KEY, TIME and HASH."""
        return self._select_with(region, f'{finish_hash(hash_columns(self.schema.names))} AS "{HASH}"')

    def _select_with(self, region: Region, *columns: str) -> str:
        names = self.schema.names
        key = self._name_key([quote_identifier(name) if name in names else "NULL" for name in self.step.key])
        column = quote_identifier(self.plan.time or "")
        time = f"epoch_us({column}::TIMESTAMPTZ)"
        if self.plan.has_local_dates:
            time = f"CASE WHEN typeof({column}) = 'DATE' THEN epoch_us({column}) ELSE {time} END"
        added = ", ".join([f'{key} AS "{KEY}"', f'{time} AS "{TIME}"', *columns])
        return f"""SELECT *, {added}
            FROM ({self.slicer.select(region)}) WHERE {time} BETWEEN {BEFORE_ALL} AND {AFTER_ALL - 1}"""  # noqa: S608

    def query(self, sql: str, **tables: pa.Table) -> pa.Table:
        """Run SQL that reads `select()`, and each of `tables` as "edgewater <name>"."""
        relations = [make_relation(f"edgewater {name}", rows) for name, rows in tables.items()]
        return run_in_plan_zone(self.snapshot, self.plan, sql, self.limits, relations)

    def _query_shared(self, sql: str, **tables: pa.Table) -> pa.Table:
        """Like `query()`, but take the result of another step that has asked the same of the same rows."""
        return self._share(lambda: self.query(sql, **tables), sql, *tables.values())

    @cached_property
    def _version(self) -> object:
        """A value that changes with the rows. The snapshot's number would also change with each step's results."""
        tables = self.plan.tables
        versions = [*map(self.snapshot.versions.get, tables)]  # That of `devices` is in the definition.
        return self.definition, versions, self.snapshot.list_uncommitted_files(*tables), self.limits

    def keep_rows_ahead(self) -> KeptRows | None:
        """Return what has been read ahead, for the next part of a backlog."""
        return None if self._ahead is None else KeptRows(self._version, self._ahead)

    def reuse_rows_ahead(self, kept: KeptRows | None) -> None:
        if kept is not None and kept.version == self._version:
            self._ahead = kept.rows

    def _share(self, read: Callable[[], pa.Table], request: str, *tables: pa.Table) -> pa.Table:
        if self._reads is None:
            return read()

        digest = hashlib.sha256(repr((request, self._version)).encode())
        for rows in tables:
            digest.update(encode_rows(rows))
        return self._reads.read(digest.digest(), read)

    def expects_few_rows(self, span: Span) -> bool:
        """Return True if `read_ahead()` is likely to succeed."""
        if self.has_few_new_rows:
            return True
        return evaluation.estimate_stored_rows(self.slicer, (span,)) <= self.slicer.limit_part_rows(_ROWS_AHEAD_MAX)

    def is_long(self, region: Region) -> bool:
        """Return True if one query should not read all of `region`. A view needs memory for each row that it groups."""
        if self.has_few_new_rows or self.step.input in self.snapshot.tables:
            return False
        return evaluation.estimate_stored_rows(self.slicer, region) > _QUERY_ROWS_MAX

    def split(self, region: Region) -> list[Region]:
        """Return `region` as ascending periods, each of which one query can read."""
        cuts = evaluation.find_cuts(self.slicer, region, _QUERY_ROWS_MAX) if self.is_long(region) else []
        periods = [clip_region(region, start, end) for start, end in pairwise([BEFORE_ALL, *cuts, AFTER_ALL])]
        return [period for period in periods if period]

    def find_time_ranges(self, region: Region) -> dict[str, tuple[int, int]]:
        """Return the times of the first and the last row in `region`, by key."""
        ranges: dict[str, tuple[int, int]] = {}
        for period in self.split(region):
            later = self._find_time_ranges_at_once(period)
            for key in later.keys() & ranges.keys():
                later[key] = ranges[key][0], later[key][1]
            ranges |= later
        return ranges

    def _find_time_ranges_at_once(self, region: Region) -> dict[str, tuple[int, int]]:
        _ = self.schema  # This rejects a key that is not a column.
        # The rows of a key without a device can come from any device, so `read()` would need others.
        is_one_range = len(region) == 1 and (region[0].devices is None or self.is_by_device)
        expects_few_rows = self.has_few_new_rows or self._wide_columns or self._ahead is not None
        if is_one_range and expects_few_rows and (ahead := self.read_ahead(region[0])):
            return ahead.find_time_ranges(region[0])

        select, tables = self._select_wide_labels(region) or (self._select_with(region), {})
        sql = f'SELECT "{KEY}", min("{TIME}"), max("{TIME}") FROM ({select}) GROUP BY 1 ORDER BY 2'  # noqa: S608
        keys, firsts, lasts = (column.to_pylist() for column in self._query_shared(sql, **tables).columns)
        return dict(zip(keys, zip(firsts, lasts, strict=True), strict=True))

    def digest_times(self, region: Region) -> dict[str, int]:
        """Return a value for each key that changes with the times of its rows in `region`."""
        digests: Counter[str] = Counter()
        for period in self.split(region):
            sql = f'SELECT "{KEY}", sum(hash("{TIME}") >> 32)::BIGINT FROM ({self._select_with(period)}) GROUP BY 1'  # noqa: S608
            rows = self.query(sql)
            digests.update(dict(zip(rows[0].to_pylist(), rows[1].to_pylist(), strict=True)))
        return dict(digests)

    def read_ahead(self, span: Span) -> RowsAhead | None:
        """Read and keep the rows from the start of `span` on. Return None if they are too many."""
        if self._ahead is not None and self._ahead.covers(span) and self._ahead.devices == span.devices:
            return self._ahead
        if self._has_too_many_rows:
            return None

        rows_max = self.slicer.limit_part_rows(_ROWS_AHEAD_MAX)
        onward = Span(span.start, AFTER_ALL, span.devices)
        if self._wide_columns:
            rows = read_wide_rows(self._query_shared, self._wide_columns, self.step.key, onward, rows_max)
        elif (rows := self._read_uncommitted(onward)) is None:
            select = f"{self.select((onward,))} LIMIT {rows_max + 1}"
            rows = self._query_shared(f'FROM ({select}) ORDER BY "{KEY}", "{TIME}", {self._order_ties()}')

        if rows is None or rows.num_rows > rows_max:
            self._wide_columns = ()
            self._has_too_many_rows = True
            return None
        self._ahead = RowsAhead(span, rows)
        return self._ahead

    def _read_uncommitted(self, span: Span) -> pa.Table | None:
        """Return the labelled and sorted rows of `span`, if the input is a table and none of them is committed."""
        source = self.plan.sources.get(self.step.input)
        if source is None or not can_label(self.schema, self.step.key):
            return None

        rows = select_uncommitted_rows(self.snapshot, source, span)
        if rows is None or rows.schema != self.schema:
            return None
        return self._share(lambda: label_rows(rows, self.step.key, self.time_column, self._list_ties()), repr(span))

    @property
    def _is_wide(self) -> bool:
        """Whether the input is the built-in view, which a table or view of the same name hides."""
        return self.step.input == WIDE and WIDE not in (*self.snapshot.tables, *self.snapshot.saved_queries)

    def _list_wide_columns(self) -> Sequence[WideColumn]:
        columns = self.plan.sources[WIDE].readings if self._is_wide else ()
        return columns if all(column.reading for column in columns) else ()

    def _read_wide_ahead(self, region: Region) -> RowsAhead | None:
        """Return rows that include `region`, if the input is `wide` and they are few."""
        if not self._wide_columns or not region:
            return None
        if self._ahead is not None and all(map(self._ahead.covers, region)):
            return self._ahead

        _ = self.schema  # This rejects a key that is not a column.
        (span,) = merge_spans(region, 1)
        return self.read_ahead(span if self.is_by_device else Span(span.start, span.end))

    def _select_wide_labels(self, region: Region) -> tuple[str, dict[str, pa.Table]] | None:
        """Return what `select()` has besides the readings, and its table in memory. See `_read_wide_ahead()`."""
        if (ahead := self._read_wide_ahead(region)) is None:
            return None

        labels = ahead.rows.select(["device", "ts", KEY, TIME, HASH])
        select = f"""FROM "edgewater labels" WHERE {region_condition(region, "ts", "device")}"""
        return select, {"labels": labels}

    def summarize(
        self, changed: Region, scanned: Region, ranges: Sequence[tuple[str, int, int, bool]], *, has_all_keys: bool
    ) -> pa.Table:
        """Summarize the rows in `scanned` for each of the `ranges`: (key, low, last, whether ties are wanted).

        The columns are key, last, count, hash, the earliest and the latest time, and the hashes of the rows at `last`.
        Rows in `changed` that are outside the ranges are summarized by key, with a null `last`. Without
        `has_all_keys`, only the keys of `ranges` are.
        """
        types = {"key": pa.string(), "low": pa.int64(), "last": pa.int64(), "has_ties": pa.bool_()}
        columns = [*zip(*sorted(ranges), strict=True)] or [()] * len(types)
        bounds = pa.table(columns, pa.schema({f"edgewater_{name}_": kind for name, kind in types.items()}))

        select, tables = self._select_wide_labels(scanned) or (self.select(scanned), {})
        if not has_all_keys:
            select = f'FROM ({select}) SEMI JOIN "edgewater ranges" ON "{KEY}" = edgewater_key_'
        sql = f"""SELECT "{KEY}", edgewater_last_, count(*), (sum("{HASH}") % {HASH_MODULUS})::BIGINT,
                min("{TIME}"), max("{TIME}"),
                list("{HASH}" ORDER BY {self._order_ties()}) FILTER (edgewater_has_ties_ AND "{TIME}" = edgewater_last_)
            FROM ({select}) LEFT JOIN "edgewater ranges"
                ON "{KEY}" = edgewater_key_ AND "{TIME}" BETWEEN edgewater_low_ AND edgewater_last_
            WHERE edgewater_last_ IS NOT NULL OR {self.slicer.build_result_condition(changed)}
            GROUP BY 1, 2"""  # noqa: S608 - names are quoted
        return self._query_shared(sql, ranges=bounds, **tables)

    def read(self, region: Region, starts: Mapping[str, int], rows_max: int | None) -> pa.Table:
        """Return the earliest rows in `region` of the keys in `starts`, from those times on, sorted by key and time."""
        if not region:  # Only idle calls are due.
            labels = [(KEY, pa.string()), (TIME, pa.int64()), (HASH, pa.int64())]
            return pa.schema([*self.schema, *labels]).empty_table()
        if any(span.end == AFTER_ALL for span in region):  # Otherwise this is a part of a backfill.
            self._read_wide_ahead(region)

        selected = None if self._ahead is None else self._ahead.select(region, starts)
        if selected is not None:
            return selected if rows_max is None else select_earliest(selected, rows_max)

        bounds = pa.table({"key": pa.array([*starts], pa.string()), "start": pa.array([*starts.values()], pa.int64())})
        rows = f"""FROM ({self.select(region)}) input SEMI JOIN "edgewater starts" starts
            ON input."{KEY}" = starts.key AND input."{TIME}" >= starts.start"""
        if rows_max is not None:
            rows += f' ORDER BY "{TIME}" LIMIT {rows_max}'
        sql = f'FROM ({rows}) ORDER BY "{KEY}", "{TIME}", {self._order_ties()}'
        return self._query_shared(sql, starts=bounds.sort_by("key"))

    def list_key_types(self) -> list[tuple[str, str]]:
        """Return the name of each key column, and the SQL type in which results store it."""
        types = {field.name: field.type for field in self.schema}
        fields = pa.schema([(name, types.get(name, pa.string())) for name in self.step.key])
        return [(column.name, SQL_TYPES[column.type]) for column in find_storable_columns(fields, self.step.input)]

    def name_result_key(self, columns: Sequence[str]) -> str:
        """Return SQL for the key of a result in a table with these columns."""
        values = []
        for name, sql_type in self.list_key_types():
            if name in columns:
                values.append(f"TRY_CAST({quote_identifier(name)} AS {sql_type})")
            else:
                values.append("NULL")

        key = self._name_key(values)
        return f"coalesce({ROW_KEY_COLUMN}::VARCHAR, {key})" if ROW_KEY_COLUMN in columns else key

    def _name_key(self, values: list[str]) -> str:
        """Return SQL for a key. A time in it is written as in UTC, whichever zone the query has."""
        if self.plan.timezone == "UTC":
            return name_key(values)

        utc_values = []
        for value, (_, sql_type) in zip(values, self.list_key_types(), strict=True):
            if sql_type == "TIMESTAMPTZ":
                utc_values.append(f"timezone('UTC', {value})::VARCHAR || '+00'")
            else:
                utc_values.append(value)
        return name_key(utc_values)

    def _order_ties(self) -> str:
        if self._is_wide:
            return "device"  # It has one row for each device and time.
        return ", ".join(map(quote_identifier, self._list_ties()))

    def _list_ties(self) -> list[str]:
        names = self.schema.names
        leading = [name for name in _TIE_COLUMNS if name in names]
        return leading + [name for name in names if name not in leading]
