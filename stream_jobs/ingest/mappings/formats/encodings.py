"""Choose the parser for a mapping's payloads or keys, including the binary formats of Kafka's serializers."""

import functools
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoders.batches import parse_with_decoder
from stream_jobs.ingest.mappings.decoding.payloads import parse_payload
from stream_jobs.kafka.schema_registry import HEADER_BYTES, RegistrySettings, SchemaRegistry, read_schema_id

from .parsers import get_parser
from .registry_parser import RegistryParser

SCHEMA_FORMATS = ("avro", "protobuf")
_INTEGER_BYTES = {"int32": 4, "int64": 8}
SERIALIZER_FORMATS = (*SCHEMA_FORMATS, *_INTEGER_BYTES)
JSON_FORMATS = ("json", "json-in-string")
_LONG_BYTES = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class SchemaSource:
    """Where the schema of payloads or keys is: in a registry, or in a file."""

    registry: RegistrySettings | None = None
    path: str = ""
    content: bytes = field(default=b"", repr=False)
    message: str = ""
    """The full name of a message in a descriptor set."""


class Encoding:
    """Has `parse`, which returns None for no bytes, and raises DecodeError for malformed ones."""

    def __init__(self, name: str, source: SchemaSource | None = None, decoder: str | None = None) -> None:
        """Raise InvalidSchemaError if the file of `source` cannot be used. A `decoder` does all the work."""
        self._registry_parser: RegistryParser | None = None
        self.parse: Callable[[bytes], Any]
        if decoder is not None:
            self.parse = functools.partial(parse_with_decoder, decoder)
        elif source is not None and source.registry is not None:
            self._registry_parser = RegistryParser(name, SchemaRegistry(source.registry))
            self.parse = self._registry_parser.parse
        elif source is not None:
            self.parse = _create_file_parser(name, source)
        elif name in _INTEGER_BYTES:
            self.parse = functools.partial(_parse_integer, name)
        else:
            self.parse = lambda payload: get_parser(name)(payload)  # noqa: PLW0108 - formats without a parser never call it

    def fetch_schemas(self, payloads: Iterable[bytes | None]) -> None:
        """Prepare for parsing these payloads without I/O. Raise RegistryError if that must be tried again."""
        if self._registry_parser is not None:
            self._registry_parser.fetch_schemas(payloads)


def _create_file_parser(name: str, source: SchemaSource) -> Callable[[bytes], Any]:
    if name == "protobuf":
        from .protobuf import DescriptorSetParser

        parse_message = DescriptorSetParser(source.content, source.message).parse
        return lambda payload: parse_message(payload) if payload else None

    from .avro import AvroParser

    parse_avro = AvroParser(source.content).parse

    def parse(payload: bytes) -> Any:
        try:
            return parse_avro(payload) if payload else None
        except DecodeError as error:
            if read_schema_id(payload) is None:
                raise
            raise DecodeError(f"{error}; if it has a registry's header, set schema_registry instead") from None

    return parse


def _parse_integer(name: str, payload: bytes) -> int | None:
    if not payload:
        return None
    if len(payload) != _INTEGER_BYTES[name]:
        raise DecodeError(f"payload has {len(payload)} bytes, and an {name} has {_INTEGER_BYTES[name]}")
    return int.from_bytes(payload, signed=True)


def skip_json_header(payload: bytes) -> bytes:
    """Return the JSON behind a schema registry's header, and any other payload as it is."""
    if not read_schema_id(payload):
        return payload

    data = payload[HEADER_BYTES:]
    if len(payload) <= _LONG_BYTES:
        # The last bytes of a long, or a small Avro number, may happen to be digits.
        return data if data in (b"{}", b"[]") else payload
    if data.startswith((b'{"', b"[{")):
        return data
    try:
        is_json = not isinstance(parse_payload(data), str) or data.startswith(b'"')
    except DecodeError:
        return payload
    return data if is_json else payload
