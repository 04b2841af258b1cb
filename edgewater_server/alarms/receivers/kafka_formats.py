"""Encode exported rows as flat JSON or as Avro, for a Kafka receiver with `format`.

Every Avro field is nullable and defaults to null, so a schema stays compatible when columns come and go.
"""

import io
import json
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

import fastavro
import msgspec
import pyarrow as pa

from edgewater.errors import StopError, quote_value
from edgewater_server.alarms.definition.config_types import Receiver
from lake.output.output_formats import check_decimal_digits, convert_for_csv
from stream_jobs.kafka.schema_registry import SchemaRegistry, build_header

from .row_batch import Chunk

_UNSAFE_IN_NAME = re.compile(r"\W|^(?=\d)", re.ASCII)
_RECORD_NAME = "edgewater.Row"
"""It is not the table's name, because a registry takes a renamed record for an incompatible one."""
_TIME_UNITS = {"ms": "millis", "us": "micros", "ns": "nanos"}
_SIMPLE_TYPES: dict[pa.DataType, Any] = {
    pa.bool_(): "boolean",
    pa.float32(): "float",
    pa.float64(): "double",
    pa.string(): "string",
    pa.large_string(): "string",
    pa.binary(): "bytes",
    pa.large_binary(): "bytes",
}


class RowEncoder:
    """Encodes the rows of one receiver, and remembers the ids of the schemas that it has registered."""

    def __init__(self, receiver: Receiver) -> None:
        self._registry = SchemaRegistry(receiver.registry, "alarms") if receiver.registry else None
        self._headers: dict[tuple[str, str], bytes] = {}

    def encode(self, chunk: Chunk, topics: Sequence[str]) -> list[bytes]:
        """Return the value of each row's record. Raise RegistryError if a topic's schema cannot be registered."""
        if self._registry is None:
            return _encode_flat(chunk)

        schema, rows = convert_to_avro(chunk.rows)
        text = json.dumps(schema)
        for topic in dict.fromkeys(topics):
            if (topic, text) not in self._headers:
                self._headers[topic, text] = build_header(self._registry.register_schema(f"{topic}-value", text))

        parsed = fastavro.parse_schema(schema)
        values = []
        # Asking for maps as dicts triples the time of the conversion.
        is_nested = any(pa.types.is_nested(field.type) for field in rows.schema)
        for topic, row in zip(topics, rows.to_pylist(maps_as_pydicts="strict" if is_nested else None), strict=True):
            output = io.BytesIO()
            fastavro.schemaless_writer(output, parsed, row)
            values.append(self._headers[topic, text] + output.getvalue())
        return values


def _encode_flat(chunk: Chunk) -> list[bytes]:
    """Return what a standard message has as `row`, except that decimals, such as sums of integers, are numbers."""
    decimals = [field.name for field in chunk.rows.schema if pa.types.is_decimal(field.type)]
    encode = msgspec.json.Encoder().encode
    values = []
    for row in chunk.iter_json_rows():
        assert row is not None, "a deletion is a tombstone"
        for name in decimals:
            if row[name] is not None:
                row[name] = msgspec.Raw(row[name])
        values.append(encode(row))
    return values


class _AvroType(NamedTuple):
    schema: Any
    stored_as: pa.DataType
    """The type whose Python values fastavro writes. Times are numbers, which have a wider range than `datetime`."""


def convert_to_avro(rows: pa.Table) -> tuple[dict[str, Any], pa.Table]:
    """Return the Avro schema of `rows`, and the rows under its names. Columns that Avro has no type for become text."""
    check_decimal_digits(rows, "Avro")
    names = _choose_names(rows.column_names)
    fields = []
    columns = []
    for index, name in enumerate(names):
        column = rows[index]
        avro_type = _choose_type(column.type, f"{_RECORD_NAME}_{name}")
        if avro_type is None:
            column = convert_for_csv(rows.select([index]), for_people=True)[0]
            avro_type = _AvroType("string", pa.string())
        fields.append(_build_field(name, avro_type))
        columns.append(column.cast(avro_type.stored_as))
    return {"type": "record", "name": _RECORD_NAME, "fields": fields}, pa.table(columns, names=names)


def _choose_names(columns: Sequence[str]) -> list[str]:
    """Replace the characters that Avro does not allow in a name."""
    columns_by_name: dict[str, str] = {}
    for column in columns:
        name = _UNSAFE_IN_NAME.sub("_", column)
        if name in columns_by_name:
            both = f"{quote_value(columns_by_name[name])} and {quote_value(column)}"
            raise StopError(f"the columns {both} would both be {name} in Avro; rename one with AS")
        columns_by_name[name] = column
    return list(columns_by_name)


def _build_field(name: str, avro_type: _AvroType) -> dict[str, Any]:
    return {"name": name, "type": ["null", avro_type.schema], "default": None}


def _choose_type(kind: pa.DataType, record_name: str) -> _AvroType | None:
    """Return None if Avro has no such type. A struct in `kind` gets a name that begins with `record_name`."""
    if kind in _SIMPLE_TYPES:
        return _AvroType(_SIMPLE_TYPES[kind], kind)
    if pa.types.is_uint64(kind):
        return _choose_type(pa.decimal128(20, 0), record_name)
    if pa.types.is_integer(kind):
        return _AvroType("long", kind)
    if pa.types.is_decimal(kind):
        schema = {"type": "bytes", "logicalType": "decimal", "precision": kind.precision, "scale": kind.scale}
        return _AvroType(schema, kind)

    if pa.types.is_timestamp(kind) and kind.unit in _TIME_UNITS:
        prefix = "timestamp" if kind.tz else "local-timestamp"
        return _AvroType({"type": "long", "logicalType": f"{prefix}-{_TIME_UNITS[kind.unit]}"}, pa.int64())
    if kind == pa.date32():
        return _AvroType({"type": "int", "logicalType": "date"}, pa.int32())
    if kind == pa.time64("us"):
        return _AvroType({"type": "long", "logicalType": "time-micros"}, pa.int64())
    return _choose_nested_type(kind, record_name)


def _choose_nested_type(kind: pa.DataType, record_name: str) -> _AvroType | None:
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        if item := _choose_type(kind.value_type, record_name):
            return _AvroType({"type": "array", "items": ["null", item.schema]}, pa.large_list(item.stored_as))

    elif pa.types.is_map(kind) and kind.key_type == pa.string():
        if item := _choose_type(kind.item_type, record_name):
            return _AvroType({"type": "map", "values": ["null", item.schema]}, pa.map_(pa.string(), item.stored_as))

    elif pa.types.is_struct(kind):
        fields = []
        stored_fields = []
        for field in kind:
            # The dot keeps the names of all records distinct.
            member = _choose_type(field.type, f"{record_name}.{field.name}")
            if member is None or not field.name or _UNSAFE_IN_NAME.search(field.name):
                return None
            fields.append(_build_field(field.name, member))
            stored_fields.append((field.name, member.stored_as))
        return _AvroType({"type": "record", "name": record_name, "fields": fields}, pa.struct(stored_fields))
    return None
