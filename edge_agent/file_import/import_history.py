"""Decide whether a file was imported before and where to resume, based on its content and its format options."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.file_formats import FileOptions, FilePosition, Plan, Question, plan_file

from .fingerprint import Fingerprint, compute_fingerprints
from .import_store import ImportRecord, ImportStore

__all__ = ["ImportRequest", "PlannedImport", "find_or_plan_import"]


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A file to import. `named` is true if the user named the device. Otherwise `device` comes from the file name."""

    path: Path
    device: str
    named: bool = False
    options: FileOptions = FileOptions()
    again: bool = False


class PlannedImport(NamedTuple):
    """The record of a file, which is finished if there is nothing to read, and the earlier imports of its content.

    Attributes:
        corrects: The imports that have read the same cells with other options.
        completes: The import that has read it with the same options and lost rows since. The new one takes its place.
    """

    record: ImportRecord
    corrects: tuple[int, ...] = ()
    completes: tuple[int, ...] = ()


def find_or_plan_import(store: ImportStore, request: ImportRequest) -> PlannedImport | Question:
    """Return an earlier import of the file to resume, or a new one.

    Return a Question instead if the format is ambiguous. Raise StopError if the file cannot be read.
    """
    fingerprints = compute_fingerprints(request.path, store.extents())
    whole_file = fingerprints[-1]
    path = str(request.path.absolute())
    plan: Plan | Question | None = None
    corrects: dict[int, None] = {}
    for fingerprint in reversed(fingerprints):
        for file_id, previous in store.files_with_extent(fingerprint.extent):
            is_same_device = _is_same_device(request, previous)
            if fingerprint.digest != previous.digest or not (is_same_device or _is_same_file(path, previous.path)):
                continue
            if not is_same_device or not _options_match(request.options, previous.options):
                plan = plan or plan_file(request.path, request.options)
                if isinstance(plan, Question):
                    return plan
                if not is_same_device or _without_statistics(plan) != _without_statistics(previous.plan):
                    if _is_correction(plan, previous.plan, is_same_device=is_same_device):
                        corrects[previous.import_id] = None
                    continue
            if previous.finished and request.again:
                return _plan_new_import(store, request, whole_file, plan, ())
            return _resume_import(store, file_id, previous, whole_file, path)
    return _plan_new_import(store, request, whole_file, plan, tuple(corrects))


def _plan_new_import(
    store: ImportStore,
    request: ImportRequest,
    whole_file: Fingerprint,
    plan: Plan | Question | None,
    corrects: tuple[int, ...],
) -> PlannedImport | Question:
    plan = plan or plan_file(request.path, request.options)
    if isinstance(plan, Question):
        return plan
    record = ImportRecord(
        path=str(request.path.absolute()),
        device=request.device if request.named else store.resolve_device(request.device),
        options=request.options,
        plan=plan,
        extent=whole_file.extent,
        digest=whole_file.digest,
    )
    return PlannedImport(record, corrects)


def _resume_import(
    store: ImportStore, file_id: int, previous: ImportRecord, whole_file: Fingerprint, path: str
) -> PlannedImport:
    entry = store.read_import(previous.import_id)
    is_longest = entry.file_id == file_id
    if previous.finished and previous.extent == whole_file.extent and not (is_longest and entry.has_gaps):
        return PlannedImport(previous)
    grown = msgspec.structs.replace(
        previous, path=path, extent=whole_file.extent, digest=whole_file.digest, finished=False
    )
    if not entry.tag:
        # The rows of an older release cannot be compared or undone, so the further rows get an import of their own.
        return PlannedImport(msgspec.structs.replace(grown, import_id=0, start=grown.position))
    if is_longest and not entry.has_gaps:
        return PlannedImport(grown)
    # The import has lost rows, or has gone on with other rows than this file does. Only a comparison tells what is new.
    restarted = msgspec.structs.replace(
        grown, import_id=0, position=previous.start or FilePosition(), rows=0, tail_position=None, tail_rows=0
    )
    return PlannedImport(restarted, completes=(entry.id,) if is_longest else ())


def _is_correction(plan: Plan, previous: Plan, *, is_same_device: bool) -> bool:
    """Return True if `plan` reads cells that `previous` has read in another way, and not merely other cells."""
    earlier = {column.index: column for column in previous.columns}
    common = [column for column in plan.columns if column.index in earlier]
    if plan.table.member != previous.table.member or not common:
        return False
    layouts = [msgspec.structs.replace(_without_statistics(each), columns=()) for each in (plan, previous)]
    return not is_same_device or layouts[0] != layouts[1] or any(column != earlier[column.index] for column in common)


def _is_same_device(request: ImportRequest, previous: ImportRecord) -> bool:
    """Return True if the request is for the same device as the earlier import.

    Unless the user names the device, a file at another path belongs to another device. The exception is a renamed file,
    recognized by its old path being gone.
    """
    if request.named:
        return request.device == previous.device
    return previous.path == str(request.path.absolute()) or not Path(previous.path).exists()


def _is_same_file(path: str, previous: str) -> bool:
    """Return True if the paths are equal or the file has moved to another folder, as the console's uploads do."""
    return path == previous or (Path(path).name == Path(previous).name and not Path(previous).exists())


def _options_match(options: FileOptions, previous: FileOptions) -> bool:
    """Return True if each option given now has the same value as before. Omitted options keep their earlier values."""
    return all(not value or value == getattr(previous, name) for name, value in msgspec.structs.asdict(options).items())


def _without_statistics(plan: Plan) -> Plan:
    """Return the plan without its row count, time range and notes, so that two plans can be compared."""
    return msgspec.structs.replace(plan, row_count=0, first_us=0, last_us=0, notes=(), left_out=())
