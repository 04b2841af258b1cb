"""Read and write Sparkplug B's protobuf messages (Sparkplug 3.0, chapter 6). No I/O.

The schema is declared here and not generated, because generated code is tied to a version of protobuf. It has only the
fields that become rows.
"""

import functools
import struct
from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.reading_values import shorten_float32
from stream_jobs.ingest.mappings.decoding.payloads import to_json_float


def _declare_values(first: int) -> str:
    kinds = ("uint32 int", "uint64 long", "float float", "double double", "bool boolean", "bytes string")
    return ", ".join(f"{kind}_value {number}" for number, kind in enumerate(kinds, first))


# Strings are declared as bytes, since protobuf's implementations differ in what they do with invalid UTF-8.
_SCHEMA = {
    "Payload": "uint64 timestamp 1, Metric[] metrics 2, uint64 seq 3, bytes body 5",
    "Metric": "bytes name 1, uint64 alias 2, uint64 timestamp 3, uint32 datatype 4, bool is_historical 5, "
    f"bool is_null 7, PropertySet properties 9, {_declare_values(10)}, bytes bytes_value 16, "
    "DataSet dataset_value 17, Template template_value 18, bytes extension_value 19",
    "PropertySet": "bytes[] keys 1, PropertyValue[] values 2",
    "PropertyValue": _declare_values(3),
    "DataSet": "bytes[] columns 2, uint32[] types 3, Row[] rows 4",
    "Row": "Cell[] elements 1",
    "Cell": f"{_declare_values(1)}, bytes extension_value 7",
    "Template": "Metric[] metrics 2, Parameter[] parameters 3, bool is_definition 5",
    "Parameter": f"bytes name 1, uint32 datatype 2, {_declare_values(3)}, bytes extension_value 9",
}
"""Maps each message to its fields, as "type name number". The fields named `..._value` exclude each other."""

_SIGNED_BITS = {1: 8, 2: 16, 3: 32, 4: 64}
_BOOLEAN = 11
_BOOLEAN_ARRAY = 32
_STRING_ARRAY = 33
_ARRAY_CODES = {**dict(zip(range(22, 32), "bhiqBHIQfd", strict=True)), 34: "q"}
"""Maps the datatypes Int8Array to DoubleArray, and DateTimeArray, to the `struct` code of an element."""


@functools.cache
def _build_payload_class() -> Any:
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="sparkplug.proto")
    for message_name, declarations in _SCHEMA.items():
        message = file.message_type.add(name=message_name)
        for kind, name, number in map(str.split, declarations.split(", ")):
            label = "LABEL_REPEATED" if kind.endswith("[]") else "LABEL_OPTIONAL"
            field = message.field.add(name=name, number=int(number), label=label)
            if (element := kind.removesuffix("[]")) in _SCHEMA:
                field.type = field.TYPE_MESSAGE
                field.type_name = f".{element}"
            else:
                field.type = field.Type.Value(f"TYPE_{element.upper()}")
            if name.endswith("_value"):
                field.oneof_index = 0
        if "_value" in declarations:
            message.oneof_decl.add(name="value")

    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Payload"))


def parse_sparkplug(payload: bytes) -> Any:
    """Return the protobuf message `Payload`. Raise DecodeError if the bytes are something else."""
    from google.protobuf.message import DecodeError as ProtobufError

    try:
        message = _build_payload_class().FromString(payload)
    except ProtobufError:
        hint = '; for JSON, write preset = "sparkplug" without a format' if payload[:1] == b"{" else ""
        raise DecodeError(f"payload is not Sparkplug B's protobuf{hint}") from None
    if payload and not message.ListFields():
        raise DecodeError("payload has none of Sparkplug B's fields")
    return message


def encode_rebirth_request(time_us: int) -> bytes:
    """Return the payload of the NCMD that asks a node to publish its births again."""
    message = _build_payload_class()(timestamp=time_us // 1000)
    message.metrics.add(name=b"Node Control/Rebirth", timestamp=time_us // 1000, datatype=_BOOLEAN, boolean_value=True)
    return bytes(message.SerializeToString())


def decode_name(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError:
        raise DecodeError("the name of a Sparkplug metric or column is not UTF-8 text") from None


def has_ambiguous_sign(holder: Any) -> bool:
    """Return True if the value is an integer that would be negative with some datatype."""
    number = holder.int_value or holder.long_value
    return number.bit_length() in _SIGNED_BITS.values()


def read_value(holder: Any, datatype: int) -> Any:
    """Return the value of a metric, parameter or cell. An array is a list, and a dataset a list of objects."""
    field = holder.WhichOneof("value")
    value = None if field is None else getattr(holder, field)
    match field:
        case "int_value" | "long_value" if datatype in _SIGNED_BITS:
            return _to_signed(value, _SIGNED_BITS[datatype])
        case "float_value":
            return to_json_float(shorten_float32(holder.float_value))
        case "double_value":
            return to_json_float(holder.double_value)
        case "string_value":
            return _decode_string(holder.string_value)
        case "bytes_value":
            return _read_array(holder.bytes_value, datatype)
        case "dataset_value":
            return _read_dataset(value)
    return value


def _to_signed(number: Any, bits: int) -> int:
    """Undo the two's complement. Senders extend the sign to the width of the datatype, or to that of the field."""
    width = next(width for width in (8, 16, 32, 64) if width >= max(bits, number.bit_length()))
    return int(number - (1 << width) if number.bit_length() == width else number)


def _decode_string(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _read_array(data: bytes, datatype: int) -> list[Any] | bytes:
    """Return the elements of an array, or else `data`, which the mapping reports as left out."""
    if (code := _ARRAY_CODES.get(datatype)) and len(data) % struct.calcsize(f"<{code}") == 0:
        items = [item for (item,) in struct.iter_unpack(f"<{code}", data)]
        if code == "f":
            items = [shorten_float32(item) for item in items]
        return [to_json_float(item) for item in items] if code in "fd" else items
    if datatype == _STRING_ARRAY:
        return [_decode_string(item) for item in data.removesuffix(b"\0").split(b"\0")]
    if datatype == _BOOLEAN_ARRAY and (count := int.from_bytes(data[:4], "little")) <= 8 * (len(data) - 4):
        return [bool(data[4 + index // 8] & 0x80 >> index % 8) for index in range(count)]
    return data


def _read_dataset(dataset: Any) -> list[dict[str, Any]]:
    columns = [decode_name(column) for column in dataset.columns]
    width = len(columns)
    has_distinct_names = len(set(columns)) == width
    has_full_rows = all(len(row.elements) == width for row in dataset.rows)
    if not (has_distinct_names and has_full_rows and len(dataset.types) == width):
        raise DecodeError("a Sparkplug dataset needs a distinct name, a type and a cell in each row for every column")
    return [
        dict(zip(columns, map(read_value, row.elements, dataset.types, strict=True), strict=True))
        for row in dataset.rows
    ]
