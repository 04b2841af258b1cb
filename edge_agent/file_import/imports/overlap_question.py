"""The question that is asked when a file contradicts earlier imports."""

from __future__ import annotations

from collections.abc import Mapping

from edgewater.file_formats import Answer, Question
from edgewater.file_formats.planning.plan_description import format_zoned_timestamp
from edgewater.protocol.imported_rows import Value
from edgewater.text.plurals import count_of

from .import_store import ImportEntry, ImportStore
from .overlap import Conflict

OVERLAP_FIELD = "overlap"
"""The field of the answers "only-new", "replace" and "again". It is not one of `FileOptions`."""
_ONLY_NEW = Answer(
    option="--only-new",
    field=OVERLAP_FIELD,
    value="only-new",
    meaning="keep the earlier values, and add only the readings at new times",
)
_AGAIN = Answer(
    option="--again",
    field=OVERLAP_FIELD,
    value="again",
    meaning="keep the earlier readings, and add all rows of this file too, even duplicates",
)


def ask_about_correction(entry: ImportEntry, missing: int, obstacle: str, revision: str) -> Question:
    """Ask about a file that was imported with other options, or whose new rows have led to the `revision` of a guess.

    `obstacle` says why nothing can be replaced, if so.
    """
    if revision:
        subject = (
            f"this file has grown, and the rows of import {entry.id} now give other readings: {revision}. If that "
            "import was right, move the new rows to a file of their own"
        )
        return _build_question(subject, f"delete import {entry.id}, and import the whole file anew", obstacle)
    subject = f"this file was imported before with other options, as import {entry.id}"
    if missing:
        subject += f", and {count_of(missing, 'reading')} of that import would not be there with these"
    return _build_question(subject, f"delete import {entry.id}, and import the file with these options", obstacle)


def ask_about_conflicts(
    store: ImportStore, replaced: Mapping[int, int], example: tuple[str, Conflict], obstacle: str, zone: str
) -> Question:
    """Ask about values that differ from the stored ones. `replaced` has the number of those for each import."""
    device, conflict = example
    earlier_file = store.read_import(conflict.holder).file_label
    time = format_zoned_timestamp(conflict.ts_us, zone)
    subject = (
        f"this file has other values for {count_of(sum(replaced.values()), 'reading')} that earlier imports brought: "
        f"{conflict.name} of {device} at {time} is {_format_value(conflict.new)} here "
        f"and {_format_value(conflict.old)} in import {conflict.holder} of {earlier_file}"
    )
    if isinstance(conflict.old, str) != isinstance(conflict.new, str):
        subject += "; only one of the two imports reads it as text (--texts)"
    question = _build_question(subject, "delete the earlier values for good, and import these", obstacle)
    return Question(subject=question.subject, answers=(_ONLY_NEW, *question.answers))


def ask_about_other_table(import_id: int) -> Question:
    """Ask about two tables of one file with the same readings and times. Neither is a correction of the other."""
    subject = (
        f"another table of this file (import {import_id}) has other values for the same device, names and times; "
        "if this table is from another device, name that with --device"
    )
    return Question(subject=subject, answers=(_AGAIN,))


def _format_value(value: Value) -> str:
    return repr(value[:40] if isinstance(value, str) else value)


def _build_question(subject: str, replacing: str, obstacle: str) -> Question:
    if obstacle:
        return Question(subject=f"{subject}. They cannot be replaced: {obstacle}", answers=(_AGAIN,))
    replace = Answer(option="--replace", field=OVERLAP_FIELD, value="replace", meaning=replacing)
    return Question(subject=subject, answers=(replace, _AGAIN))
