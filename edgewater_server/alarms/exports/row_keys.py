"""The key of an exported row: the written `key`, or else the query's `GROUP BY`, or else the row's id."""

from collections.abc import Collection
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.settings.sections import suggest_name
from edgewater_server.alarms.definition.config_types import ResultExport
from lake.derived.time_expressions import read_count
from lake.output.output_formats import list_json_columns
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.saved_queries import parse_query
from lake.transaction_log.invalidations import find_time_axis

from .export_source import ExportSource, find_query, is_aggregate
from .sent_records import DEVICE_COLUMN, FIELDS_COLUMN, ID_COLUMN, KEY_COLUMN

_NOT_VALUE = ("alias", "query_location", "query_location_length")


@dataclass(frozen=True, slots=True)
class RowKey:
    """The `columns` of a key, sorted by name. There are none if it is the id.

    Attributes:
        has_time: Whether rows with equal keys have equal times.
    """

    columns: tuple[str, ...]
    has_time: bool

    def encode(self, rows: pa.Table) -> pa.ChunkedArray:
        """Return each row's key as a receiver gets it (see `../receivers/row_batch.py`)."""
        return _encode_objects(rows.select(self.columns)) if self.columns else rows[ID_COLUMN].cast(pa.string())

    def add_columns(self, rows: pa.Table, placeholders: Collection[str]) -> pa.Table:
        """Add what a deletion needs once the row is gone: its key, its device and the placeholders of its address."""
        count = rows.num_rows
        names = [name for name in rows.column_names if name in placeholders and name != "device"]
        fields = pa.nulls(count, pa.string())
        if names:
            fields = _encode_objects(pa.table({name: _format_column(rows, name) for name in names}))
        devices = _format_column(rows, "device") if "device" in rows.column_names else pa.nulls(count, pa.string())

        rows = rows.append_column(KEY_COLUMN, self.encode(rows))
        return rows.append_column(DEVICE_COLUMN, devices).append_column(FIELDS_COLUMN, fields)


def choose_key(result: ResultExport, source: ExportSource) -> RowKey:
    """Return the key of an export. Raise RejectError if the table lacks a column of a written one."""
    names = {column.name.lower(): column.name for column in source.columns}
    for name in result.key:
        if name.lower() not in names:
            advice = suggest_name(name, list(names.values()), "its columns are")
            raise RejectError(f"key names {name}, which {result.table} does not have; {advice}")

    wanted = result.key
    if not wanted and (query := find_query(source.snapshot, source.table)):
        wanted = list_group_columns(source.table, query)
    if not all(name.lower() in names for name in wanted):
        wanted = ()

    columns = tuple(sorted({names[name.lower()] for name in wanted}))
    return RowKey(columns, has_time=not columns or find_time_axis(source.columns) in columns)


@lru_cache(maxsize=256)
def list_group_columns(table: str, query: str) -> tuple[str, ...]:
    """Return the result's names for the outermost plain GROUP BY, or none unless they identify a row."""
    select = parse_query(table, query)["statements"][0]["node"]
    if select["type"] != "SELECT_NODE" or len(select["group_sets"]) > 1:
        return ()
    items = select["select_list"]
    if any(node.get("class") == "STAR" or node.get("function_name") == "unnest" for node in _walk_scalars(items)):
        return ()

    if select["aggregate_handling"] == "FORCE_AGGREGATES":
        grouped = _list_implied_groups(items)
    else:
        grouped = [_find_item(expression, items) for expression in select["group_expressions"]]
    names = tuple("" if item is None else _get_name(item) for item in grouped)
    return names if all(names) else ()


def _list_implied_groups(items: list[Node]) -> list[Node | None]:
    """Return the items by which GROUP BY ALL groups, with None for a column that the result lacks."""
    totals: set[str] = set()
    grouped: list[Node | None] = []
    beside_totals: set[str] = set()
    for item in items:
        columns = _list_columns(item)
        if any(map(is_aggregate, walk_syntax_tree(item))) or columns & totals:
            totals.add(_get_name(item).lower())
            beside_totals |= columns
        elif columns:
            grouped.append(item)

    # DuckDB also groups by `price` in `price * sum(amount)`.
    is_complete = beside_totals <= {_get_name(item).lower() for item in items}
    return grouped if is_complete else [None]


def _find_item(expression: Node, items: list[Node]) -> Node | None:
    """Return the item of the select list that has the value of a GROUP BY expression."""
    if expression["class"] == "CONSTANT":
        position = read_count(expression) or 0
        return items[position - 1] if 0 < position <= len(items) else None

    for item in items:
        if _strip_names(item) == _strip_names(expression):
            return item
    if expression["class"] != "COLUMN_REF":
        return None

    name = _get_name(expression).lower()
    for item in items:
        is_qualified_once = item["class"] == "COLUMN_REF" and 1 in map(_count_name_parts, (item, expression))
        if is_qualified_once and _list_columns(item) == {name}:
            return item
    # An input column takes precedence over an alias of the same name.
    aliased = (item for item in items if item["alias"].lower() == name and name not in _list_columns(item))
    return next(aliased, None) if _count_name_parts(expression) == 1 else None


def _count_name_parts(column: Node) -> int:
    return len(column["column_names"])


def _get_name(item: Node) -> str:
    return str(item["alias"] or (item["column_names"][-1] if item["class"] == "COLUMN_REF" else ""))


def _list_columns(item: Node) -> set[str]:
    """Return the columns that an expression reads outside of aggregates."""
    return {node["column_names"][-1].lower() for node in _walk_scalars(item) if node.get("class") == "COLUMN_REF"}


def _walk_scalars(value: Any) -> list[Node]:
    """Return the nodes of an expression that are in no aggregate and no subquery."""
    if isinstance(value, list):
        return [node for child in value for node in _walk_scalars(child)]
    if not isinstance(value, dict) or is_aggregate(value) or value.get("class") == "SUBQUERY":
        return []
    return [value, *_walk_scalars(list(value.values()))]


def _strip_names(value: Any) -> Any:
    if isinstance(value, list):
        return [_strip_names(child) for child in value]
    if isinstance(value, dict):
        return {name: _strip_names(child) for name, child in value.items() if name not in _NOT_VALUE}
    return value


def _format_column(rows: pa.Table, name: str) -> pa.ChunkedArray:
    """Return the text of a column in each row. It is empty for NULL."""
    if pa.types.is_string(rows[name].type):
        return rows[name].fill_null("")
    (values,) = list_json_columns(rows.select([name]))
    return pa.chunked_array([["" if value is None else str(value) for value in values]], pa.string())


def _encode_objects(rows: pa.Table) -> pa.ChunkedArray:
    names = rows.column_names
    objects = (dict(zip(names, values, strict=True)) for values in zip(*list_json_columns(rows), strict=True))
    return pa.chunked_array([list(map(msgspec.json.Encoder().encode, objects))], pa.string())
