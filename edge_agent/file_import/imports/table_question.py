"""The question which sheet or table of a file to import, if some of them have been imported before."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from edgewater.file_formats import Answer, Question
from edgewater.text.plurals import count_of

from .import_store import ImportRecord


def find_import_of_table(answer: Answer, records: Iterable[ImportRecord], sheet: str) -> ImportRecord | None:
    """Return the first record that has read the answer's table. `sheet` is the one that the user has chosen, if any."""
    for record in records:
        member = record.plan.table.member
        if answer.field == "sheet":
            if answer.value == member:
                return record
        elif answer.value == record.options.header_line and sheet in ("", member):
            return record
    return None


def name_imported_tables(question: Question, records: Collection[ImportRecord], sheet: str) -> Question:
    """Return the question with a remark on each table that has been imported."""
    answers = []
    for answer in question.answers:
        record = find_import_of_table(answer, records, sheet) if answer.selects_table else None
        if record is None:
            answers.append(answer)
            continue
        remark = f"import {record.import_id} already has {count_of(record.position.row, 'row')}"
        answers.append(msgspec.structs.replace(answer, meaning=f"{answer.meaning or answer.value} ({remark})"))
    return msgspec.structs.replace(question, answers=tuple(answers))
