"""PostgreSQL's types, and which of them carries each Arrow type.

The OIDs are fixed in PostgreSQL's source (pg_type.dat), and clients know them without asking the catalog.
"""

from dataclasses import dataclass, replace

import pyarrow as pa


@dataclass(frozen=True, slots=True)
class PostgresType:
    """A row of `pg_type`. `size` is -1 if it varies, and `modifier` holds a numeric's precision and scale."""

    name: str
    oid: int
    array_oid: int
    size: int = -1
    modifier: int = -1


TYPES = {
    kind.name: kind
    for kind in (
        PostgresType("bool", 16, 1000, 1),
        PostgresType("bytea", 17, 1001),
        PostgresType("name", 19, 1003, 64),
        PostgresType("int8", 20, 1016, 8),
        PostgresType("int2", 21, 1005, 2),
        PostgresType("int4", 23, 1007, 4),
        PostgresType("text", 25, 1009),
        PostgresType("oid", 26, 1028, 4),
        PostgresType("json", 114, 199),
        PostgresType("float4", 700, 1021, 4),
        PostgresType("float8", 701, 1022, 8),
        PostgresType("bpchar", 1042, 1014),
        PostgresType("varchar", 1043, 1015),
        PostgresType("date", 1082, 1182, 4),
        PostgresType("time", 1083, 1183, 8),
        PostgresType("timestamp", 1114, 1115, 8),
        PostgresType("timestamptz", 1184, 1185, 8),
        PostgresType("interval", 1186, 1187, 16),
        PostgresType("numeric", 1700, 1231),
        PostgresType("uuid", 2950, 2951, 16),
    )
}
"""Every type that a result or a parameter can have, by name."""

# PostgreSQL has no unsigned integers, so each takes the next larger type.
_NAMES = {
    pa.bool_(): "bool",
    pa.int8(): "int2",
    pa.uint8(): "int2",
    pa.int16(): "int2",
    pa.uint16(): "int4",
    pa.int32(): "int4",
    pa.uint32(): "int8",
    pa.int64(): "int8",
    pa.float32(): "float4",
    pa.float64(): "float8",
    pa.binary(): "bytea",
    pa.large_binary(): "bytea",
    pa.date32(): "date",
    pa.month_day_nano_interval(): "interval",
}


def get_value_type(arrow_type: pa.DataType) -> pa.DataType:
    """Return the type of the values behind a dictionary or an extension type, or else the type itself."""
    if isinstance(arrow_type, pa.BaseExtensionType):
        return arrow_type.storage_type
    return arrow_type.value_type if pa.types.is_dictionary(arrow_type) else arrow_type


def find_type(arrow_type: pa.DataType) -> PostgresType:
    """Return the type as which a column is sent. Lists, structs, maps and unions are sent as JSON."""
    arrow_type = get_value_type(arrow_type)
    if pa.types.is_timestamp(arrow_type):
        return TYPES["timestamptz" if arrow_type.tz else "timestamp"]
    if pa.types.is_time(arrow_type):
        return TYPES["time"]
    if pa.types.is_decimal(arrow_type):
        return _make_numeric(arrow_type.precision, arrow_type.scale)
    if pa.types.is_uint64(arrow_type):
        return _make_numeric(20, 0)
    if pa.types.is_nested(arrow_type):
        return TYPES["json"]
    return TYPES[_NAMES.get(arrow_type, "text")]


def _make_numeric(precision: int, scale: int) -> PostgresType:
    return replace(TYPES["numeric"], modifier=(precision << 16 | scale) + 4)
