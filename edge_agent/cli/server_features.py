"""Use the server's packages for `edgewater import`, which also runs on devices that do not have them.

This is the only module of the agent that imports them, as declared in the import rules in pyproject.toml. Each function
imports what it needs when it is called. It first calls `import_own_package`, which explains a missing package and
keeps a user's `lake.py` from being taken for it.
"""

from __future__ import annotations

import logging
import os
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError
from edgewater.import_guard import import_own_package
from edgewater.server_packages import is_left_out

if TYPE_CHECKING:
    from edgewater.file_formats import FileSource, RowSource
    from edgewater.protocol.imported_rows import ImportedRows

_log = logging.getLogger("edgewater.import")

_LAKE_LIBRARIES = ("pyarrow", "duckdb", "deltalake")


def open_mapped_file(path: Path, config: Path, mapping: str, topic: str) -> FileSource:
    import_own_package("stream_jobs")
    from stream_jobs.ingest.mappings.history import mapped_file

    return mapped_file.open_mapped_file(path, config, mapping, topic)


def open_line_protocol(path: Path, device_tag: str, texts: tuple[str, ...]) -> FileSource:
    import_own_package("stream_jobs")
    from stream_jobs.ingest.mappings.history import mapped_file

    return mapped_file.open_line_protocol(path, device_tag, texts)


def open_query(sql: str, timezone: str, project_zone: str) -> RowSource:
    import_own_package("lake")
    from lake.file_tables.file_rows import QueryRows

    return QueryRows(sql, timezone, project_zone)


def open_imported_rows(stack: Path | None) -> ImportedRows | None:
    """Return the imported rows of the stack's lake, or None if it is unknown or its libraries are not installed."""
    location = os.environ.get("EDGEWATER_WORKER__LAKE", "")
    if not stack and not location:
        return None
    if is_left_out("lake") or not all(map(find_spec, _LAKE_LIBRARIES)):
        return None

    import_own_package("lake")
    from lake.devices import import_deletion

    return import_deletion.open_imported_rows(stack, location)


def find_cluster_retention(directory: Path, file: Path | None) -> dict[str, int]:
    """Return the retention in seconds by table. It is empty if unknown, since it serves only for a warning."""
    try:
        for package in ("lake", "stream_jobs", "edgewater_server"):
            import_own_package(package)
        from edgewater_server.status.retention import read_retention

        return read_retention(directory, file)
    except ModuleNotFoundError as error:
        _log.debug("the retention is unknown without the server's packages: %s", error)
    except EdgewaterError as error:
        _log.warning("rows that are older than the retention will not be reported: %s", error)
    return {}
