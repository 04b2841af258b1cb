"""Decide whether a file was imported before and where to resume, based on its content and its format options."""

from __future__ import annotations

from pathlib import Path

import msgspec

from edgewater.file_formats import Options, Plan, Question, plan_of

from .fingerprint import Mark, marks_of
from .import_store import Imported, Store

__all__ = ["Wanted", "found_or_planned"]


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """A file to import. `named` is true if the user named the device. Otherwise `device` comes from the file name."""

    path: Path
    device: str
    named: bool = False
    options: Options = Options()
    again: bool = False


def found_or_planned(store: Store, request: Wanted) -> tuple[int, Imported] | Question:
    """Return the file's id and import record: an earlier one to resume, or a new one.

    Return a Question instead if the format is ambiguous. Raise StopError if the file cannot be read.
    """
    fingerprints = marks_of(request.path, store.extents())
    whole_file = fingerprints[-1]
    plan = None
    for fingerprint in reversed(fingerprints):
        for file_id, previous in store.files(fingerprint.extent):
            if fingerprint.digest != previous.digest or not _same_device(request, previous):
                continue
            if not _says_nothing_new(request.options, previous.options):
                plan = plan or plan_of(request.path, request.options)
                if isinstance(plan, Question):
                    return plan
                if _reading(plan) != _reading(previous.plan):
                    continue
            if previous.finished and request.again:
                return _new(store, request, whole_file, plan)
            return _going_on(store, file_id, previous, fingerprint, whole_file, request.path)
    return _new(store, request, whole_file, plan)


def _new(
    store: Store, request: Wanted, whole_file: Mark, plan: Plan | Question | None
) -> tuple[int, Imported] | Question:
    plan = plan or plan_of(request.path, request.options)
    if isinstance(plan, Question):
        return plan
    device = request.device if request.named else store.device_of(request.device)
    return store.new_file(), Imported(
        path=str(request.path.absolute()),
        device=device,
        options=request.options,
        plan=plan,
        extent=whole_file.extent,
        digest=whole_file.digest,
    )


def _going_on(
    store: Store, file_id: int, previous: Imported, matched: Mark, whole_file: Mark, path: Path
) -> tuple[int, Imported]:
    if matched == whole_file:
        return file_id, previous
    # The file has grown. If its import had finished, keep the old record too, so that a copy of the shorter file is
    # still recognized. An unfinished record is replaced.
    grown = msgspec.structs.replace(
        previous, path=str(path.absolute()), extent=whole_file.extent, digest=whole_file.digest, finished=False
    )
    return (store.new_file() if previous.finished else file_id), grown


def _same_device(request: Wanted, previous: Imported) -> bool:
    """Return True if the request is for the same device as the earlier import.

    Unless the user names the device, a file at another path belongs to another device. The exception is a renamed file,
    recognized by its old path being gone.
    """
    if request.named:
        return request.device == previous.device
    return previous.path == str(request.path.absolute()) or not Path(previous.path).exists()


def _says_nothing_new(options: Options, previous: Options) -> bool:
    """Return True if each option given now has the same value as before. Omitted options keep their earlier values."""
    return all(not value or value == getattr(previous, name) for name, value in msgspec.structs.asdict(options).items())


def _reading(plan: Plan) -> Plan:
    """Return the plan without its row count, time range and notes, so that two plans can be compared."""
    return msgspec.structs.replace(plan, row_count=0, first_us=0, last_us=0, notes=())
