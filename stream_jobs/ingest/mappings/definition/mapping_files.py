"""List the files that the `[[mappings]]` tables name, so that they are reloaded and backed up with the settings."""

import os
from collections.abc import Iterator
from collections.abc import Mapping as Map
from pathlib import Path
from typing import Any

from stream_jobs.ingest.mappings.decoders.names import is_decoder, split_decoder

_DECODER_KEYS = ("format", "key_format")
_SCHEMA_KEYS = ("schema", "key_schema")


def list_decoder_files(tables: Map[str, Any], folder: Path) -> list[Path]:
    """Return the Python files in the tables of a settings file in `folder`. The tables need not be valid."""
    names = [split_decoder(text).path for text in _find_texts(tables, _DECODER_KEYS) if is_decoder(text)]
    return [*dict.fromkeys(Path(os.path.abspath(folder / name)) for name in names)]


def list_schema_files(tables: Map[str, Any], folder: Path) -> list[Path]:
    """Like `list_decoder_files()`, for the files that are read with the settings. The paths may be relative."""
    names = map(os.path.expanduser, _find_texts(tables, _SCHEMA_KEYS))
    return [*dict.fromkeys(folder / name for name in names)]


def _find_texts(tables: Map[str, Any], keys: tuple[str, ...]) -> Iterator[str]:
    mappings = tables.get("mappings")
    for table in mappings if isinstance(mappings, list) else ():
        for value in map(table.get, keys) if isinstance(table, dict) else ():
            if isinstance(value, str) and value and value.isprintable():
                yield value
