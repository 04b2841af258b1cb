"""Let the mapping service ask Sparkplug nodes for their births, for as long as a mapping with `rebirth` reads them."""

import logging
from dataclasses import replace
from pathlib import Path

from edgewater.errors import EdgewaterError
from edgewater.settings.toml_file import TomlFile
from edgewater.system.files.file_versions import FileVersion, file_version
from edgewater.system.shared_files.last_good_files import locate

from .acl import MAPPING_SERVICES, AclRule

_log = logging.getLogger(__name__)


def build_rebirth_rules(document: TomlFile) -> list[AclRule]:
    """Return the rules that the file's mappings need. Raise SettingsError, with the line, if one is invalid."""
    if "mappings" not in document.tables:
        return []
    from stream_jobs.ingest.mappings.definition.config import parse_document

    mappings = parse_document(document, service="mapping")
    topics = [topic for mapping in mappings if mapping.rebirth for topic in mapping.topics]
    filters = sorted({command for topic in topics if (command := _make_command_filter(topic))})
    return [AclRule(user, "write", command) for user in MAPPING_SERVICES for command in filters]


def _make_command_filter(topic_filter: str) -> str | None:
    """Return the filter for the commands to the nodes that `topic_filter` reads, or None if it reads none."""
    levels = topic_filter.split("/")
    if levels[-1] == "#":
        levels[-1:] = ["+"] * 4
    if len(levels) < 4:
        return None

    namespace, group, _, node = levels[:4]
    return f"{namespace}/{group}/NCMD/{node}"


class RebirthGrantsFile:
    """Follows the settings that the mapping service uses. Under `up`, those are the last good version."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._version: FileVersion = None

    def poll(self) -> list[AclRule] | None:
        """Return the rules, or None if the settings are unchanged or invalid."""
        copy = locate(self._file, service="mapping")
        version = file_version(copy, with_metadata=True)
        if version == self._version:
            return None

        self._version = version
        try:
            return build_rebirth_rules(replace(TomlFile.read(copy), path=self._file))
        except EdgewaterError as error:
            _log.warning("the mappings' access to Sparkplug's commands stays as it is: %s", error)
            return None
