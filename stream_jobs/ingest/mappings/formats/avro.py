"""Parse Avro's binary encoding into the values that JSON would give. No I/O.

A union gives its branch's value, and an enum its symbol. Logical types are converted by `typed_values.py`.
"""

import io
import json
from collections.abc import Sequence
from typing import Any

import fastavro
from fastavro import _read_py
from fastavro.read import LOGICAL_READERS

from edgewater.errors import DecodeError
from edgewater.protocol.reading_values import shorten_float32

from .typed_values import InvalidSchemaError, to_json_value

_FLOAT32 = "edgewater-float32"
LOGICAL_READERS[f"float-{_FLOAT32}"] = lambda number, *_schemas: shorten_float32(number)


class AvroParser:
    """Parses the data that was written with one schema."""

    def __init__(self, schema: str | bytes, references: Sequence[str] = ()) -> None:
        """`references` define the types that `schema` only names, each after those that it needs itself."""
        named_types: dict[str, Any] = {}
        try:
            for text in (*references, schema):
                # fastavro keeps the named types only with a record, and a schema may be a union or a primitive.
                field = {"name": "value", "type": _mark_floats(json.loads(text))}
                wrapper = {"type": "record", "name": f"_Edgewater{len(named_types)}", "fields": [field]}
                self._schema = fastavro.parse_schema(wrapper, named_types)
        except Exception as error:  # noqa: BLE001 - fastavro raises whatever its access to the schema runs into
            raise InvalidSchemaError(f"it is no Avro schema ({_describe(error)})") from None

        # The compiled reader does not limit its recursion, so a deeply nested record would end the process. The one in
        # Python has no public name.
        is_recursive = any(
            _contains_type(definition, name, named_types, set()) for name, definition in named_types.items()
        )
        self._read: Any = _read_py.schemaless_reader if is_recursive else fastavro.schemaless_reader

    def parse(self, data: bytes) -> Any:
        file = io.BytesIO(data)
        try:
            value = self._read(file, self._schema)["value"]
        except Exception as error:  # noqa: BLE001 - as above, for the data
            raise DecodeError(f"payload is not Avro of its schema ({_describe(error)})") from None

        if file.tell() != len(data):
            raise DecodeError(f"payload is not Avro of its schema (extra data at byte {file.tell()})")
        return to_json_value(value)


def _describe(error: Exception) -> str:
    return "it ends too early" if isinstance(error, EOFError) else f"{type(error).__name__}: {str(error)[:200]}"


def _mark_floats(schema: Any) -> Any:
    """Return the schema with a logical type on each `float`, whose values would otherwise look like doubles."""
    if schema == "float" or (isinstance(schema, dict) and schema.get("type") == "float" and "name" not in schema):
        return {"type": "float", "logicalType": _FLOAT32}
    if isinstance(schema, list):
        return [*map(_mark_floats, schema)]
    if isinstance(schema, dict):
        # Defaults matter only to a reader's schema, and old writers have invalid ones.
        marked = {key: value for key, value in schema.items() if key != "default"}
        return marked | {
            key: _mark_floats(schema[key]) for key in ("type", "fields", "items", "values") if key in schema
        }
    return schema


def _contains_type(schema: Any, name: str, named_types: dict[str, Any], visited: set[str]) -> bool:
    """Return True if a value of `schema` may contain one of the named type."""
    if isinstance(schema, str):
        if schema == name:
            return True
        if schema in visited or schema not in named_types:
            return False
        visited.add(schema)
        schema = named_types[schema]

    parts = schema
    if isinstance(schema, dict):
        parts = [schema[key] for key in ("type", "fields", "items", "values") if key in schema]
    return any(_contains_type(part, name, named_types, visited) for part in parts)
