"""Parse Avro or Protobuf with the schema that a record's header names, which is fetched from a registry once."""

from collections.abc import Callable, Iterable
from typing import Any

from edgewater.errors import DecodeError
from stream_jobs.kafka.schema_registry import (
    HEADER_BYTES,
    RegisteredSchema,
    RegistryError,
    SchemaReference,
    SchemaRegistry,
    read_schema_id,
)

from .typed_values import InvalidSchemaError

SCHEMAS_MAX = 1000
"""The cache is emptied between two calls of `fetch_schemas()` if it has more."""
REFERENCES_MAX = 200


class RegistryParser:
    """Its methods raise RegistryError if they need a schema, and the registry does not say what that is."""

    def __init__(self, payload_format: str, registry: SchemaRegistry) -> None:
        self._format = payload_format
        self._registry = registry
        self._parsers: dict[int, Callable[[bytes], Any]] = {}
        self._rejections: dict[int, str] = {}
        """Why the records with these schema ids cannot be read."""

    def fetch_schemas(self, payloads: Iterable[bytes | None]) -> None:
        """Fetch what `parse()` needs for these payloads, so that it does no I/O until the next call."""
        self._rejections.clear()  # These may have been registered since.
        if len(self._parsers) > SCHEMAS_MAX:
            self._parsers.clear()
        for header in {payload[:HEADER_BYTES] for payload in payloads if payload}:
            if (schema_id := read_schema_id(header)) is not None:
                self._load(schema_id)

    def parse(self, payload: bytes) -> Any:
        if not payload:
            return None
        schema_id = read_schema_id(payload)
        if schema_id is None:
            raise DecodeError("payload lacks the header of a schema registry; without one, set `schema` to a file")

        if schema_id not in self._parsers:
            self._load(schema_id)
            if schema_id in self._rejections:
                raise DecodeError(self._rejections[schema_id])
        return self._parsers[schema_id](payload[HEADER_BYTES:])

    def _load(self, schema_id: int) -> None:
        if schema_id in self._parsers or schema_id in self._rejections:
            return
        try:
            self._parsers[schema_id] = self._create_parser(schema_id)
        except DecodeError as error:
            self._rejections[schema_id] = str(error)
        except InvalidSchemaError as error:
            url = self._registry.settings.url
            raise RegistryError(f"cannot use schema {schema_id} of the schema registry {url}: {error}") from None

    def _create_parser(self, schema_id: int) -> Callable[[bytes], Any]:
        schema = self._registry.fetch_schema(schema_id, serialized=self._format == "protobuf")
        # Only an Avro schema may come without its type, and it is JSON.
        is_json = schema.text.lstrip().startswith(("{", "[", '"'))
        written_as = (schema.type or ("avro" if is_json else self._format)).lower()
        if written_as != self._format:
            raise DecodeError(f'schema {schema_id} is not for {self._format}; write format = "{written_as}"')

        references: dict[SchemaReference, str] = {}
        self._fetch_references(schema, references, set())
        if self._format == "avro":
            from .avro import AvroParser

            return AvroParser(schema.text, [*dict.fromkeys(references.values())]).parse

        from .protobuf import RegisteredProtobufParser

        return RegisteredProtobufParser(schema.text, [(each.name, text) for each, text in references.items()]).parse

    def _fetch_references(
        self, schema: RegisteredSchema, texts: dict[SchemaReference, str], visited: set[SchemaReference]
    ) -> None:
        """Add the schemas that `schema` needs to `texts`, each after those that it needs itself."""
        for reference in schema.references or ():
            if reference in visited:
                continue
            visited.add(reference)
            if len(visited) > REFERENCES_MAX:
                raise InvalidSchemaError(f"it has more than {REFERENCES_MAX} references")

            referenced = self._registry.fetch_reference(reference, serialized=self._format == "protobuf")
            self._fetch_references(referenced, texts, visited)
            texts[reference] = referenced.text
