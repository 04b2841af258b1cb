"""Create the tables of the streams that a project's mappings declare, also when the settings are saved under `up`."""

import logging
from dataclasses import replace
from pathlib import Path

from edgewater.settings.toml_file import TomlFile
from edgewater.status.periodic import PeriodicCheck
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate
from lake.commits import Commits
from lake.refresh.placeholders import create_placeholders
from stream_jobs.jobs.declared_streams import build_stream_schema

_log = logging.getLogger("edgewater.worker")

_INTERVAL_S = 1.0


class MappedStreamWatch(PeriodicCheck):
    """The default worker's thread that follows the settings which the mapping service reads."""

    def __init__(self, lake: Commits, settings_file: Path) -> None:
        super().__init__("create the tables of the mappings' streams", _INTERVAL_S, _log)
        self._lake = lake
        self._file = settings_file
        self._version: FileVersion = None

    def _check_once(self) -> None:
        copy = locate(self._file, service="mapping")
        version = file_version(copy, with_metadata=True)
        if version == self._version:
            return

        streams = _read_streams(replace(TomlFile.read(copy), path=self._file))
        create_placeholders(self._lake, {table: build_stream_schema(columns) for table, columns in streams.items()})
        self._version = version


def _read_streams(document: TomlFile) -> dict[str, dict[str, str]]:
    """Return the types of the declared columns, by table."""
    if not document.tables.get("mappings"):
        return {}
    from stream_jobs.ingest.mappings.definition.config import (
        parse_document,  # Other projects need not load the presets.
    )

    streams: dict[str, dict[str, str]] = {}
    for mapping in parse_document(document):
        for column in mapping.rules[0].columns:
            streams.setdefault(mapping.stream.lower(), {}).setdefault(column.name, column.type)
    return streams
