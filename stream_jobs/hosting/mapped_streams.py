"""Give the lake the streams and Kafka sources of a project's mappings, also when the settings are saved under `up`."""

import logging
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.settings.loading import load_settings
from edgewater.settings.toml_file import TomlFile
from edgewater.status.periodic import PeriodicCheck
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate
from lake.commits import Commits
from lake.refresh.placeholders import create_placeholders
from stream_jobs.jobs.declared_streams import build_stream_schema
from stream_jobs.mapped_columns import list_mapped_columns, read_mappings
from stream_jobs.source_marks import SOURCES_POSITION

if TYPE_CHECKING:
    from stream_jobs.ingest.mappings.definition.rules import Mapping

_log = logging.getLogger("edgewater.worker")

_INTERVAL_S = 1.0


class MappedStreamWatch(PeriodicCheck):
    """The default worker's thread that follows the settings which the mapping service reads."""

    def __init__(self, lake: Commits, settings_file: Path) -> None:
        super().__init__("create the tables of the mappings' streams", _INTERVAL_S, _log)
        self._lake = lake
        self._file = settings_file
        self._version: FileVersion = None
        self._unchanged_at_us = lake.clock.time_us()

    def _check_once(self) -> None:
        now_us = self._lake.clock.time_us()
        copy = locate(self._file, service="mapping")
        version = file_version(copy, with_metadata=True)
        if version == self._version:
            self._unchanged_at_us = now_us
            return

        mappings = read_mappings(replace(TomlFile.read(copy), path=self._file), service="mapping")
        self._register_sources([mapping for mapping in mappings if mapping.kafka], copy)
        streams = list_mapped_columns(mappings)
        create_placeholders(self._lake, {table: build_stream_schema(columns) for table, columns in streams.items()})
        self._version = version

    def _register_sources(self, mappings: list[Mapping], settings_file: Path) -> None:
        if not mappings and SOURCES_POSITION not in self._lake.list_positions():
            return
        # Other projects need not load the planner.
        from stream_jobs.engine.sources.changes import DeclaredSource, register_sources
        from stream_jobs.ingest.mappings.settings import MappingSettings

        site = load_settings(MappingSettings, "mapping", file=settings_file, on_unknown=lambda _: None).site
        declared = [DeclaredSource(mapping.name, mapping.stream.lower(), mapping.kafka) for mapping in mappings]
        register_sources(self._lake, site, declared, self._unchanged_at_us)
