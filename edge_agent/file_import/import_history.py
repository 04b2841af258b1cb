"""Whether a file was imported before, and where it goes on: by what is in it, and by how it is read."""

from __future__ import annotations

from pathlib import Path

import msgspec

from edgewater.file_formats import Options, Plan, Question, plan_of

from .fingerprint import Mark, marks_of
from .import_store import Imported, Store

__all__ = ["Wanted", "found_or_planned"]


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """A file to import. `named`: whether the user has named the device, else it is called as the file is."""

    path: Path
    device: str
    named: bool = False
    options: Options = Options()
    again: bool = False


def found_or_planned(store: Store, wanted: Wanted) -> tuple[int, Imported] | Question:
    """The file with its number, as it goes on, or with a new plan. StopError: it cannot be read."""
    marks = marks_of(wanted.path, store.extents())
    end, plan = marks[-1], None
    for mark in reversed(marks):
        for number, known in store.files(mark.extent):
            if mark.digest != known.digest or not _same_device(wanted, known):
                continue
            if not _says_nothing_new(wanted.options, known.options):
                plan = plan or plan_of(wanted.path, wanted.options)
                if isinstance(plan, Question):
                    return plan
                if _reading(plan) != _reading(known.plan):
                    continue
            if known.finished and wanted.again:
                return _new(store, wanted, end, plan)
            return _going_on(store, number, known, mark, end, wanted.path)
    return _new(store, wanted, end, plan)


def _new(store: Store, wanted: Wanted, end: Mark, plan: Plan | Question | None) -> tuple[int, Imported] | Question:
    plan = plan or plan_of(wanted.path, wanted.options)
    if isinstance(plan, Question):
        return plan
    device = wanted.device if wanted.named else store.device_of(wanted.device)
    return store.new_file(), Imported(
        path=str(wanted.path.absolute()),
        device=device,
        options=wanted.options,
        plan=plan,
        extent=end.extent,
        digest=end.digest,
    )


def _going_on(store: Store, number: int, known: Imported, mark: Mark, end: Mark, path: Path) -> tuple[int, Imported]:
    if mark == end:
        return number, known
    # What it was before stays known as well, for a copy that has not grown. What was not finished cannot.
    grown = msgspec.structs.replace(
        known, path=str(path.absolute()), extent=end.extent, digest=end.digest, finished=False
    )
    return (store.new_file() if known.finished else number), grown


def _same_device(wanted: Wanted, known: Imported) -> bool:
    """A file of another name is another device's, unless it is the one of before with a new name."""
    if wanted.named:
        return wanted.device == known.device
    return known.path == str(wanted.path.absolute()) or not Path(known.path).exists()


def _says_nothing_new(options: Options, known: Options) -> bool:
    """Whether all that the user says now was said before; what is not said now still holds."""
    return all(not value or value == getattr(known, name) for name, value in msgspec.structs.asdict(options).items())


def _reading(plan: Plan) -> Plan:
    """A plan without what only counts."""
    return msgspec.structs.replace(plan, row_count=0, first_us=0, last_us=0, notes=())
