"""Build the rows behind the catalog's views: the lake's tables and columns, the types, and a session's settings."""

import zlib
from collections.abc import Mapping, Sequence

import pyarrow as pa

from edgewater_server.console.postgres.session_settings import get_display_name
from edgewater_server.console.postgres.types import TYPES, find_type
from lake.query.relations import Relation
from lake.transaction_log.records import Column
from lake.views.table_listing import ListedTable

from .tables import CATALOG_OID, MAIN_OID

_FIRST_TABLE_OID = 16384
_TABLE_OIDS = 1 << 30
_SQL_NAMES = {
    "bool": "boolean",
    "int2": "smallint",
    "int4": "integer",
    "int8": "bigint",
    "float4": "real",
    "float8": "double precision",
    "bpchar": "character",
    "varchar": "character varying",
    "time": "time without time zone",
    "timestamp": "timestamp without time zone",
    "timestamptz": "timestamp with time zone",
}
_CATEGORIES = {
    "bool": "B",
    "interval": "T",
    **dict.fromkeys(("int2", "int4", "int8", "float4", "float8", "numeric", "oid"), "N"),
    **dict.fromkeys(("text", "varchar", "bpchar", "name"), "S"),
    **dict.fromkeys(("date", "time", "timestamp", "timestamptz"), "D"),
}
_UNDERSCORED = ("numeric", "date", "time", "timestamp", "timestamptz", "interval", "json", "uuid")
"""The types whose functions are named like `date_recv` instead of `int8recv`. ADBC chooses its decoder by that name."""


def build_base_relations(
    tables: Sequence[ListedTable], settings: Mapping[str, str], reset_values: Mapping[str, str], schema: str
) -> list[Relation]:
    """Return the relations `schema rows`, `type rows`, `table rows`, `column rows` and `setting rows`."""
    by_oid = _assign_oids(tables)
    schema_rows = [(CATALOG_OID, "pg_catalog"), (MAIN_OID, schema), (13000, "information_schema")]
    table_rows = []
    for oid, table in by_oid.items():
        kind = "v" if table.is_view else "r"
        table_rows.append((oid, table.name, kind, len(table.schema)))

    setting_rows = [(get_display_name(name), value, reset_values.get(name, "")) for name, value in settings.items()]

    type_fields = {
        "oid": int,
        "size": int,
        "element": int,
        "array": int,
        "name": str,
        "sql": str,
        "category": str,
        "prefix": str,
    }
    column_fields = {"table": int, "name": str, "position": int, "type": int, "modifier": int}
    return [
        _make_relation("schema", {"oid": int, "name": str}, schema_rows),
        _make_relation("type", type_fields, _list_types()),
        _make_relation("table", {"oid": int, "name": str, "kind": str, "width": int}, table_rows),
        _make_relation("column", column_fields, _list_columns(by_oid)),
        _make_relation("setting", {"name": str, "value": str, "reset": str}, setting_rows),
    ]


def _assign_oids(tables: Sequence[ListedTable]) -> dict[int, ListedTable]:
    """Derive each OID from the table's name, because clients keep OIDs while other tables come and go."""
    by_oid: dict[int, ListedTable] = {}
    for table in tables:
        oid = _FIRST_TABLE_OID + zlib.crc32(table.name.encode()) % _TABLE_OIDS
        while oid in by_oid:
            oid += 1
        by_oid[oid] = table
    return by_oid


def _list_types() -> list[tuple[object, ...]]:
    rows: list[tuple[object, ...]] = []
    for name, kind in TYPES.items():
        prefix = f"{name}_" if name in _UNDERSCORED else name
        sql = _SQL_NAMES.get(name, name)
        rows.append((kind.oid, kind.size, 0, kind.array_oid, name, sql, _CATEGORIES.get(name, "U"), prefix))
        # No column is an array, but asyncpg looks up the type of a parameter that is one.
        rows.append((kind.array_oid, -1, kind.oid, 0, f"_{name}", f"{sql}[]", "A", "array_"))
    return rows


def _list_columns(tables: Mapping[int, ListedTable]) -> list[tuple[object, ...]]:
    rows: list[tuple[object, ...]] = []
    for oid, table in tables.items():
        for position, field in enumerate(table.schema, 1):
            kind = find_type(field.type)
            rows.append((oid, field.name, position, kind.oid, kind.modifier))
    return rows


def _make_relation(kind: str, types: Mapping[str, type], rows: Sequence[tuple[object, ...]]) -> Relation:
    arrays = {
        f"{kind} {name}": pa.array([row[index] for row in rows], pa.int32() if types[name] is int else pa.string())
        for index, name in enumerate(types)
    }
    columns = tuple(Column(f"{kind} {name}", "integer" if types[name] is int else "string") for name in types)
    return Relation(f"{kind} rows", columns, None, rows=pa.table(arrays))
