"""The streams and columns that a project's mappings declare."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from edgewater.settings.toml_file import TomlFile

if TYPE_CHECKING:
    from stream_jobs.ingest.mappings.definition.rules import Mapping


def read_mappings(document: TomlFile, service: str = "") -> list[Mapping]:
    """Return the mappings of a settings file, as `parse_document()` does. Raise SettingsError if one is invalid."""
    if not document.tables.get("mappings"):
        return []
    from stream_jobs.ingest.mappings.definition.config import (
        parse_document,  # Other projects need not load the presets.
    )

    return [*parse_document(document, service=service)]


def list_mapped_columns(mappings: Iterable[Mapping]) -> dict[str, dict[str, str]]:
    """Return the types of the declared columns, by table."""
    streams: dict[str, dict[str, str]] = {}
    for mapping in mappings:
        for column in mapping.rules[0].columns:
            streams.setdefault(mapping.stream.lower(), {}).setdefault(column.name, column.type)
    return streams
