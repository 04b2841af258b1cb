"""Export the lake's dashboards to files, and import them.

Guarantees: an import is one transaction, and deletes no dashboard. Unless it is told to overwrite, it replaces only a
dashboard that is as it was at the file's export, or as the last import of the same file left it. An export deletes no
file, and keeps a copy of one whose edits it replaces.
"""

import hashlib
import socket
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import RejectError, quote_value
from edgewater.system.files.durable_folders import make_folder
from edgewater.tls.identity_files import replace_file
from lake.commits import Commits
from lake.names.checker import find_literal_patterns
from lake.names.references import Kind, Reference
from lake.snapshots.internal_snapshot import InternalSnapshot

from .document import decode_dashboard, list_readings
from .files import DashboardFile, compute_checksum, format_file, has_checksum, make_file_stem, read_dashboard_file
from .store import DASHBOARDS, DashboardCache, StoredDashboard, build_row, store_dashboards


class Outcome(Enum):
    CREATED = "created"
    UPDATED = "updated"
    UNCHANGED = "unchanged"


class ImportedFile(NamedTuple):
    path: Path
    row: StoredDashboard
    outcome: Outcome


class Export(NamedTuple):
    """The file of each dashboard, and what the user should know about other files."""

    paths: list[Path]
    notes: list[str]


def export_dashboards(lake: Commits, folder: Path) -> Export:
    """Write a file for each dashboard. One that has a file in `folder` keeps that file's name."""
    dashboards = DashboardCache().read(lake.snapshot())
    make_folder(folder)
    export = Export([], [])

    files_by_id: dict[str, DashboardFile] = {}
    unreadable: dict[Path, str] = {}
    for path in _list_folder(folder):
        try:
            file = read_dashboard_file(path)
            dashboard_id = _identify(file, dashboards)
        except RejectError as error:
            unreadable[path] = str(error)
            continue
        if dashboard_id not in dashboards:
            export.notes.append(f"{path} is not in the lake; import it, or delete the file")
        elif (first := files_by_id.setdefault(dashboard_id, file)) is not file:
            export.notes.append(f"{path} is the same dashboard as {first.path}; remove its id, and rename it")

    for _, stored in sorted(dashboards.items()):
        text = format_file(stored.id, stored.document)
        if previous := files_by_id.get(stored.id):
            path = previous.path
            is_as_stored = compute_checksum(previous.document) == compute_checksum(stored.document)
            has_edits = not (is_as_stored or has_checksum(previous.document, previous.checksum))
        else:
            path = _choose_path(folder, stored, unreadable)
            has_edits = unreadable.pop(path, None) is not None and path.read_bytes() != text.encode()

        if has_edits:
            backup = path.replace(path.with_suffix(".json.orig"))
            export.notes.append(f"{path} was edited, and differed from the lake; that version is now {backup}")
        replace_file(path, text)
        export.paths.append(path)

    export.notes.extend(unreadable.values())
    return export


def _choose_path(folder: Path, stored: StoredDashboard, unreadable: Mapping[Path, str]) -> Path:
    # A file with a syntax error or of a newer release still shows whose it is.
    for path in unreadable:
        if f'"id": "{stored.id}"'.encode() in path.read_bytes():
            return path

    stem = make_file_stem(stored.name)
    path = folder / f"{stem}.json"
    number = 1
    while path.exists():
        number += 1
        path = folder / f"{stem}-{number}.json"
    return path


def describe_patterns(snapshot: InternalSnapshot, files: Sequence[ImportedFile]) -> list[str]:
    """Return a warning for each reading that a panel names by a pattern."""
    references = []
    for file in files:
        for panel in decode_dashboard(file.row.document).panels:
            references += [
                Reference(f"a panel in {file.path}", Kind.ANY_READING, name) for name in list_readings(panel)
            ]
    return [str(warning) for warning in find_literal_patterns(snapshot, references)]


def import_dashboards(
    lake: Commits, paths: Sequence[Path], now: datetime, *, allow_new: bool = False, overwrite: bool = False
) -> list[ImportedFile]:
    """Store the dashboards of files and folders, all or none. Raise RejectError with all mistakes in them.

    Args:
        lake: The lake that gets them.
        paths: Files, and folders of `.json` files.
        now: The time of the change.
        allow_new: Create an exported dashboard that the lake lacks, although somebody may have deleted it.
        overwrite: Replace a dashboard even if it has changed since the export.
    """
    files = _read_files(paths)
    # Nobody has deleted a dashboard from a lake that has never had one.
    may_create = allow_new or DASHBOARDS not in lake.snapshot(held=False).tables
    imported: dict[str, ImportedFile] = {}

    def plan(dashboards: Mapping[str, StoredDashboard]) -> list[StoredDashboard]:
        imported.clear()
        problems = []
        for file in files:
            try:
                result = _plan_file(file, dashboards, now, may_create=may_create, overwrite=overwrite)
            except RejectError as error:
                problems.append(str(error))
                continue
            if (first := imported.setdefault(result.row.id, result)) is not result:
                advice = "to make a copy, remove its id and give it another name"
                problems.append(f"{file.locate('id')}: this is the same dashboard as {first.path}; {advice}")

        _refuse(problems)
        return [result.row for result in imported.values() if result.outcome is not Outcome.UNCHANGED]

    store_dashboards(lake, plan)
    return [*imported.values()]


def _plan_file(
    file: DashboardFile, dashboards: Mapping[str, StoredDashboard], now: datetime, *, may_create: bool, overwrite: bool
) -> ImportedFile:
    dashboard_id = _identify(file, dashboards)
    stored = dashboards.get(dashboard_id)
    name = quote_value(file.dashboard.name)
    author = _describe_author(file.path)
    if stored is None:
        if file.checksum and file.id and not may_create:
            raise RejectError(
                f"{file.locate('id')}: {name} was deleted after its export, or comes from another lake; "
                "delete the file, or add --new to create it"
            )
        return ImportedFile(file.path, build_row(dashboard_id, 1, file.dashboard, author, now), Outcome.CREATED)

    try:
        stored_dashboard = decode_dashboard(stored.document)
    except RejectError as error:
        raise RejectError(f"{file.locate('name')}: the stored {name} cannot be replaced: {error}") from None
    if stored_dashboard == file.dashboard:
        return ImportedFile(file.path, stored, Outcome.UNCHANGED)

    is_successor = has_checksum(stored.document, file.checksum) or stored.changed_by == author
    if not (is_successor or overwrite):
        raise RejectError(
            f"{file.locate('name')}: {name} was changed at {stored.changed_at:%Y-%m-%d %H:%M:%S}Z"
            f"{f' by {stored.changed_by}' if stored.changed_by else ''}, and this file was not exported from that "
            "version; export again, or add --overwrite to undo that change"
        )
    row = build_row(dashboard_id, stored.revision + 1, file.dashboard, author, now)
    return ImportedFile(file.path, row, Outcome.UPDATED)


def _identify(file: DashboardFile, dashboards: Mapping[str, StoredDashboard]) -> str:
    """Return the id of a file's dashboard. A new one without an id gets the same in every lake."""
    if file.id:
        return file.id

    name = file.dashboard.name
    ids = sorted(stored.id for stored in dashboards.values() if stored.name == name)
    if len(ids) > 1:
        raise RejectError(
            f"{file.locate('name')}: {len(ids)} dashboards are named {quote_value(name)}; "
            f'add the "id" of one: {", ".join(ids)}'
        )
    return ids[0] if ids else hashlib.sha256(name.encode()).hexdigest()[:12]


def _describe_author(path: Path) -> str:
    """Return the `changed_by` of an import, by which the next import of the same file recognizes its own change."""
    origin = hashlib.sha256(socket.gethostname().encode() + bytes(path.resolve())).hexdigest()[:8]
    return f"an import of {path.resolve().name} ({origin})"


def _read_files(paths: Sequence[Path]) -> list[DashboardFile]:
    files, problems = [], []
    for path in dict.fromkeys(_expand_folders(paths)):
        try:
            files.append(read_dashboard_file(path))
        except RejectError as error:
            problems.append(str(error))

    _refuse(problems)
    return files


def _expand_folders(paths: Sequence[Path]) -> Iterator[Path]:
    for path in paths:
        if not path.exists():
            raise RejectError(f"{path} does not exist; name a file or a folder that `dashboards export` has written")
        yield from _list_folder(path) if path.is_dir() else [path]


def _list_folder(folder: Path) -> list[Path]:
    # Editors keep their lock files under names that start with a dot.
    return sorted(path for path in folder.glob("[!.]*.json") if path.is_file())


def _refuse(problems: Sequence[str]) -> None:
    if problems:
        raise RejectError("\n".join([*problems, "nothing was imported"]))
