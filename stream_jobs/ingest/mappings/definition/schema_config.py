"""Parse the keys of a `[[mappings]]` table that say how keys are encoded, and where schemas are."""

import hashlib
from pathlib import Path
from typing import NamedTuple

from edgewater.settings.toml_table import TomlTable
from edgewater.system.shared_files.last_good_files import locate
from stream_jobs.ingest.mappings.decoders.names import is_decoder, resolve_decoder
from stream_jobs.ingest.mappings.formats.encodings import SCHEMA_FORMATS, SERIALIZER_FORMATS, Encoding, SchemaSource
from stream_jobs.ingest.mappings.formats.parsers import PARSERS
from stream_jobs.ingest.mappings.formats.typed_values import InvalidSchemaError
from stream_jobs.kafka.registry_config import parse_registry
from stream_jobs.kafka.schema_registry import RegistrySettings

from .config_keys import format_unknown

_KEY_FORMATS = (*PARSERS, *SERIALIZER_FORMATS)


class Schemas(NamedTuple):
    value: SchemaSource | None
    key: SchemaSource | None

    @property
    def digest(self) -> str:
        """Changes with the content of the files, and is empty without any."""
        return "".join(hashlib.sha256(source.content).hexdigest() for source in self if source and source.path)


def parse_key_format(table: TomlTable, folder: Path) -> str:
    name = table.text("key_format")
    if "key_format" in table and "kafka" not in table:
        table.fail('key_format is for a mapping of a Kafka topic; write kafka = "..." too', "key_format")
    if is_decoder(name):
        return resolve_decoder(name, folder)
    if "key_format" in table and name not in _KEY_FORMATS:
        table.fail(format_unknown("key_format", name, list(_KEY_FORMATS)), "key_format")
    return name


def parse_schemas(table: TomlTable, folder: Path, service: str) -> Schemas:
    """Under `edgewater up`, a file is read from the last good copy of this service, or else of `service`."""
    registry = parse_registry(table, folder)
    return Schemas(*(_parse_source(table, prefix, registry, folder, service) for prefix in ("", "key_")))


def _parse_source(
    table: TomlTable, prefix: str, registry: RegistrySettings | None, folder: Path, service: str
) -> SchemaSource | None:
    format_key, schema_key, message_key = (f"{prefix}{key}" for key in ("format", "schema", "message"))
    name = table.text(format_key)
    if message_key in table and not (name == "protobuf" and schema_key in table):
        table.fail(f'{message_key} is for {format_key} = "protobuf" with a descriptor set in {schema_key}', message_key)
    if name not in SCHEMA_FORMATS:
        if schema_key in table:
            table.fail(f'{schema_key} is for {format_key} = "avro" or "protobuf"', schema_key)
        return None

    if schema_key not in table:
        if registry is None:
            table.fail(f'{format_key} {name} needs schema_registry = "URL" or {schema_key} = "FILE"', format_key)
        return SchemaSource(registry=registry)
    if name == "protobuf" and message_key not in table:
        table.fail(f'name the message in the descriptor set, as in {message_key} = "shop.Order"', schema_key)

    path = (folder / Path(table.text(schema_key)).expanduser()).absolute()
    try:
        content = locate(path, service).read_bytes()
        source = SchemaSource(path=str(path), content=content, message=table.text(message_key))
        Encoding(name, source)
    except OSError as error:
        table.fail(f"{schema_key} {path} cannot be read: {error.strerror}", schema_key)
    except InvalidSchemaError as error:
        table.fail(f"{schema_key} {path} cannot be used: {error}", schema_key)
    return source
