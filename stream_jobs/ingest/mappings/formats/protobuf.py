"""Parse Protobuf into the values that JSON would give, by descriptors and without generated code. No I/O.

Fields keep the names of their `.proto` file. A field that is not sent has its default, such as 0, unless the schema
tells that from an absent one; then it is null. An enum gives its name, a Timestamp ISO 8601, and a Duration seconds.
"""

import base64
import datetime as dt
import functools
import importlib
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, unknown_fields
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError as ProtobufError

from edgewater.errors import DecodeError, quote_value
from edgewater.protocol.reading_values import shorten_float32
from stream_jobs.ingest.mappings.decoding.payloads import to_json_float
from stream_jobs.kafka.schema_registry import HEADER_BYTES, read_schema_id

from .typed_values import InvalidSchemaError, check_depth, convert_decimal, to_json_value

_EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_BUILT_IN_FILES = {
    f"google/protobuf/{name}.proto": f"google.protobuf.{name}_pb2"
    for name in (
        "any",
        "api",
        "descriptor",
        "duration",
        "empty",
        "field_mask",
        "source_context",
        "struct",
        "timestamp",
        "type",
        "wrappers",
    )
}
_OPTION_FILES = ("confluent/meta.proto",)
"""These define only options, which do not change the encoding."""
_OMITTED_TYPES = {
    "confluent/type/decimal.proto": (
        "confluent.type",
        "Decimal",
        {"value": "BYTES", "precision": "UINT32", "scale": "INT32"},
    ),
    "google/type/date.proto": ("google.type", "Date", dict.fromkeys(("year", "month", "day"), "INT32")),
    "google/type/timeofday.proto": (
        "google.type",
        "TimeOfDay",
        dict.fromkeys(("hours", "minutes", "seconds", "nanos"), "INT32"),
    ),
    "google/type/money.proto": (
        "google.type",
        "Money",
        {"currency_code": "STRING", "units": "INT64", "nanos": "INT32"},
    ),
    "google/type/latlng.proto": ("google.type", "LatLng", dict.fromkeys(("latitude", "longitude"), "DOUBLE")),
}
"""Files that Confluent's serializers do not register, each with its package, its message and the fields from 1 on."""

_Convert = Callable[[Any, int], Any]
"""Takes a value and its depth."""


class _Field(NamedTuple):
    name: str
    has_presence: bool
    convert: _Convert | None


class _MessageParser:
    """Parses one type of message."""

    def __init__(self, descriptor: Any, *, is_writers_schema: bool) -> None:
        self._name = descriptor.full_name
        self._from_bytes = message_factory.GetMessageClass(descriptor).FromString
        self._is_writers_schema = is_writers_schema
        self._fields: dict[str, list[_Field]] = {}
        self._convert = self._compile_message(descriptor)

    def parse(self, data: bytes) -> Any:
        try:
            message = self._from_bytes(data)
            # Much else is valid Protobuf with only unknown fields, and would give a row of zeros.
            if len(unknown_fields.UnknownFieldSet(message)) and (self._is_writers_schema or not message.ListFields()):
                raise DecodeError(f"payload has fields that {self._name} does not have")
            return self._convert(message, 0)
        except (ProtobufError, json_format.Error, ValueError, ArithmeticError) as error:
            raise DecodeError(f"payload is not Protobuf of {self._name} ({str(error)[:200]})") from None

    def _compile_message(self, descriptor: Any) -> _Convert:
        if descriptor.full_name in _SPECIAL_TYPES:
            return _SPECIAL_TYPES[descriptor.full_name]
        if descriptor.file.name == "google/protobuf/wrappers.proto":
            convert = self._compile_value(descriptor.fields[0]) or _keep
            return lambda message, depth: convert(message.value, depth)

        if descriptor.full_name not in self._fields:
            fields = self._fields[descriptor.full_name] = []  # A recursive type finds this list while it is filled.
            fields += [
                _Field(field.name, field.has_presence, self._compile_field(field)) for field in descriptor.fields
            ]
        return functools.partial(_convert_message, self._fields[descriptor.full_name])

    def _compile_field(self, field: Any) -> _Convert | None:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            convert = self._compile_value(field.message_type.fields_by_name["value"]) or _keep
            # The order of a map differs between processes, and a chunk that is read again must give the same rows.
            return lambda items, depth: {str(key): convert(items[key], depth + 1) for key in sorted(items)}
        if field.is_repeated:
            convert = self._compile_value(field) or _keep
            return lambda items, depth: [convert(item, depth + 1) for item in items]
        return self._compile_value(field)

    def _compile_value(self, field: Any) -> _Convert | None:
        if field.message_type is not None:
            return self._compile_message(field.message_type)
        if field.enum_type is not None:
            names = {value.number: value.name for value in reversed(field.enum_type.values)}
            return lambda number, _depth: names.get(number, number)
        if field.type == FieldDescriptor.TYPE_FLOAT:
            return lambda number, _depth: to_json_float(shorten_float32(number))
        if field.type == FieldDescriptor.TYPE_DOUBLE:
            return lambda number, _depth: to_json_float(number)
        return None


def _keep(value: Any, _depth: int) -> Any:
    return value


def _convert_message(fields: list[_Field], message: Any, depth: int) -> dict[str, Any]:
    check_depth(depth)
    values: dict[str, Any] = {}
    for name, has_presence, convert in fields:
        if has_presence and not message.HasField(name):
            values[name] = None
        elif convert is None:
            values[name] = getattr(message, name)
        else:
            values[name] = convert(getattr(message, name), depth + 1)
    return values


def _convert_timestamp(time: Any, _depth: int) -> str:
    return (_EPOCH + dt.timedelta(0, time.seconds, time.nanos // 1000)).isoformat()


def _convert_struct(message: Any, depth: int) -> Any:
    return to_json_value(_sort_keys(json_format.MessageToDict(message)), depth)


def _sort_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _sort_keys(value[key]) for key in sorted(value)}
    return [*map(_sort_keys, value)] if isinstance(value, list) else value


def _convert_decimal(decimal: Any, _depth: int) -> int | float | str:
    return convert_decimal(Decimal(f"{int.from_bytes(decimal.value, signed=True)}e{-decimal.scale}"))


_SPECIAL_TYPES: dict[str, _Convert] = {
    "google.protobuf.Timestamp": _convert_timestamp,
    "google.protobuf.Duration": lambda duration, _: duration.seconds + duration.nanos / 1e9,
    "google.protobuf.Struct": _convert_struct,
    "google.protobuf.Value": _convert_struct,
    "google.protobuf.ListValue": _convert_struct,
    "google.type.Date": lambda date, _: f"{date.year:04}-{date.month:02}-{date.day:02}",
    "google.type.TimeOfDay": lambda time, _: dt.time(
        time.hours, time.minutes, time.seconds, time.nanos // 1000
    ).isoformat(),
    "confluent.type.Decimal": _convert_decimal,
}


class RegisteredProtobufParser:
    """Parses the data that follows the header of a record, whose indexes choose a message of the schema's file."""

    def __init__(self, schema: str, references: Sequence[tuple[str, str]]) -> None:
        """The schemas are descriptors in base64. Each of `references` has the name by which it is imported."""
        files = [_decode_file(name, text) for name, text in (*references, ("<schema>", schema))]
        self._file = files[-1]
        self._pool = _build_pool(files)
        self._parsers: dict[tuple[int, ...], _MessageParser] = {}

    def parse(self, data: bytes) -> Any:
        indexes, start = _read_indexes(data)
        if indexes not in self._parsers:
            name = _find_message_name(self._file, indexes)
            if name is None:
                raise DecodeError(f"the payload's schema has no message at the indexes {quote_value([*indexes])}")
            self._parsers[indexes] = _MessageParser(self._pool.FindMessageTypeByName(name), is_writers_schema=True)
        return self._parsers[indexes].parse(data[start:])


class DescriptorSetParser:
    """Parses one message of a descriptor set, with or without a registry's header."""

    def __init__(self, descriptor_set: bytes, message: str) -> None:
        try:
            files = [*descriptor_pb2.FileDescriptorSet.FromString(descriptor_set).file]
        except ProtobufError:
            raise InvalidSchemaError(
                "it is no descriptor set; create one with `protoc --include_imports --descriptor_set_out=FILE`"
            ) from None
        try:
            descriptor = _build_pool(files).FindMessageTypeByName(message)
        except KeyError:
            names = [f"{file.package}.{kind.name}".lstrip(".") for file in files[::-1] for kind in file.message_type]
            raise InvalidSchemaError(f"it has no message {quote_value(message)}, but {quote_value(names)}") from None

        self._name = message
        self._file = descriptor_pb2.FileDescriptorProto.FromString(descriptor.file.serialized_pb)
        self._parser = _MessageParser(descriptor, is_writers_schema=False)

    def parse(self, payload: bytes) -> Any:
        if read_schema_id(payload) is None:  # No message starts with a zero byte.
            return self._parser.parse(payload)

        data = payload[HEADER_BYTES:]
        indexes, start = _read_indexes(data)
        if (name := _find_message_name(self._file, indexes)) != self._name:
            raise DecodeError(f"the payload's header names {name or 'an unknown message'}, not {self._name}")
        return self._parser.parse(data[start:])


def _decode_file(name: str, text: str) -> Any:
    try:
        file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text, validate=True))
    except ValueError, ProtobufError:
        raise InvalidSchemaError(
            "it is no serialized Protobuf descriptor; if the registry has only the text, set `schema` and `message`"
        ) from None
    file.name = name
    return file


def _build_pool(files: Sequence[Any]) -> Any:
    pool = descriptor_pool.DescriptorPool()
    files_by_name = {file.name: file for file in files}
    added: set[str] = set()

    def add(name: str) -> None:
        if name not in added:
            added.add(name)
            file = files_by_name[name] if name in files_by_name else _create_known_file(name)
            for dependency in file.dependency:
                add(dependency)
            pool.Add(file)

    try:
        for name in files_by_name:
            add(name)
    except TypeError as error:
        raise InvalidSchemaError(f"it is not valid ({str(error)[:200]})") from None
    return pool


def _create_known_file(name: str) -> Any:
    if name in _BUILT_IN_FILES:
        serialized = importlib.import_module(_BUILT_IN_FILES[name]).DESCRIPTOR.serialized_pb
        return descriptor_pb2.FileDescriptorProto.FromString(serialized)

    file = descriptor_pb2.FileDescriptorProto(name=name, syntax="proto3")
    if name in _OMITTED_TYPES:
        file.package, message_name, field_types = _OMITTED_TYPES[name]
        message = file.message_type.add(name=message_name)
        for number, (field, kind) in enumerate(field_types.items(), 1):
            message.field.add(name=field, number=number, type=f"TYPE_{kind}", label="LABEL_OPTIONAL")
    elif name not in _OPTION_FILES:
        raise InvalidSchemaError(f"it lacks its import {name}; use a descriptor set from `protoc --include_imports`")
    return file


def _read_indexes(data: bytes) -> tuple[tuple[int, ...], int]:
    """Return the path to the message in its file, and where the message starts. An empty path is the first one."""
    if data[:1] == b"\0":
        return (0,), 1

    count, position = _read_zigzag(data, 0)
    indexes = []
    for _ in range(count):
        index, position = _read_zigzag(data, position)
        indexes.append(index)
    return tuple(indexes), position


def _read_zigzag(data: bytes, start: int) -> tuple[int, int]:
    number = 0
    for count, byte in enumerate(data[start : start + 5]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return (number >> 1) ^ -(number & 1), start + count + 1
    raise DecodeError("payload has no message indexes after its header, so it is not Protobuf")


def _find_message_name(file: Any, indexes: Sequence[int]) -> str | None:
    names = [file.package] if file.package else []
    messages = file.message_type
    for index in indexes:
        if not 0 <= index < len(messages):
            return None
        names.append(messages[index].name)
        messages = messages[index].nested_type
    return ".".join(names) if indexes else None
