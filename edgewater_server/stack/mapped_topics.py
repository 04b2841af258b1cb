"""Tell the broker of `edgewater up` which topics its mappings want, by the settings that the mapping service reads."""

import logging
from dataclasses import replace
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.protocol.mqtt_url import parse_broker_urls
from edgewater.settings.toml_file import TomlFile
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate
from edgewater_server.stack_files.configuration import StackConfig
from stream_jobs.ingest.mappings.stack_journal import is_same_broker

_log = logging.getLogger(__name__)


class MappedTopics:
    def __init__(self, settings_file: Path) -> None:
        self._file = settings_file
        self._version: FileVersion = None

    def poll(self, own_url: str) -> dict[str, tuple[str, ...]] | None:
        """Return each MQTT mapping's filters by its name. One that does not read from `own_url` has none.

        Return None if the settings are unchanged or invalid.
        """
        copy = locate(self._file, service="mapping")
        version = file_version(copy, with_metadata=True)
        if version == self._version:
            return None

        self._version = version
        try:
            return self._load(copy, own_url)
        except EdgewaterError as error:
            _log.warning("the mappings' sessions stay as they are: %s", error)
            return None

    def _load(self, copy: Path, own_url: str) -> dict[str, tuple[str, ...]]:
        configuration = StackConfig(copy)
        if not configuration.has_mappings:
            return {}
        from stream_jobs.ingest.mappings.definition.config import parse_document

        default_urls = configuration.get_value("mapping", "mqtt") or own_url
        topics = {}
        for mapping in parse_document(replace(TomlFile.read(copy), path=self._file), service="mapping"):
            if mapping.uses_mqtt:
                urls = parse_broker_urls(mapping.mqtt or default_urls)
                topics[mapping.name] = mapping.topics if any(is_same_broker(url, own_url) for url in urls) else ()
        return topics
