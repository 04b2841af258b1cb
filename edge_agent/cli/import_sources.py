"""Choose the source of rows for `edgewater import --mapping`, `--sql` and line protocol."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING

from edge_agent.cli.file_options import FILE_OPTIONS
from edge_agent.cli.server_features import open_line_protocol, open_mapped_file
from edgewater.errors import SettingsError

if TYPE_CHECKING:
    from edgewater.file_formats import FileOptions, FileSource


def check_source_options(arguments: argparse.Namespace) -> None:
    """Raise SettingsError if the options do not fit --mapping or --sql, or lack them."""
    if arguments.sql is not None:
        if arguments.files:
            raise SettingsError("--sql takes no FILE; name it in the query, as in FROM 'data.csv'")
        for name in ("device", "device-column", "mapping", "topic", *FILE_OPTIONS):
            if getattr(arguments, name.replace("-", "_")):
                raise SettingsError(f"--{name} does not apply to --sql; the query gives device, ts, name and value")
    elif not arguments.files:
        raise SettingsError("give a FILE or FOLDER to import, or a query with --sql")
    elif arguments.mapping and arguments.config is None:
        raise SettingsError("--mapping needs --config, the settings file that has the mapping, or a project")
    elif arguments.mapping and arguments.device:
        raise SettingsError("--device does not apply to --mapping, which names the devices itself")
    elif arguments.mapping and arguments.gateway:
        raise SettingsError("--gateway does not apply to --mapping, whose devices are never children")
    elif arguments.topic and not arguments.mapping:
        raise SettingsError("--topic is for --mapping; name a mapping, or leave it out")


def open_file_source(arguments: argparse.Namespace, path: Path, options: FileOptions) -> FileSource | None:
    """Return the source that reads the file, or None if it is a table. Raise StopError if it cannot be opened."""
    from edgewater.file_formats import is_line_protocol_file

    if arguments.mapping:
        return open_mapped_file(path, arguments.config, arguments.mapping, arguments.topic)
    if is_line_protocol_file(path, options):
        return open_line_protocol(path, options.device_column, options.texts)
    return None
