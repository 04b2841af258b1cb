"""The question to the user when a file can be read in several ways and a wrong guess would silently give wrong data."""

from __future__ import annotations

import msgspec

from edgewater.file_formats.plan import FileOptions

_CUMULATIVE_FIELDS = ("accept", "missing")


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """One possible interpretation of the file."""

    option: str
    """The command-line option that selects it, such as `--date-order dmy`. An uppercase word is a placeholder."""
    field: str
    """The field of `FileOptions` to set to `value`. `value` is empty if the user must supply it."""
    value: str = ""
    meaning: str
    """A short description of the interpretation, such as "3 April 2024"."""
    rows: tuple[tuple[str, ...], ...] = ()
    """Sample rows (time, name and value) under this interpretation."""
    selects_table: bool = False
    """Whether it is one of the file's sheets or tables, all of which can be imported."""


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """An ambiguity in a file. Nothing may be imported until the options select one of `answers`."""

    subject: str
    """A description of the ambiguity, with the cell or line that shows it."""
    answers: tuple[Answer, ...]

    def text(self) -> str:
        """Format the question and each answer with its option and sample rows."""
        lines = [self.subject]
        for answer in self.answers:
            lines.append(f"  {answer.option}    {answer.meaning}")
            lines += ["      " + "  ".join(row) for row in answer.rows]
        return "\n".join(lines)


def apply_answer(options: FileOptions, field: str, value: str) -> FileOptions:
    """Return `options` with an answer applied. For a repeatable option, `value` has one item on each line."""
    before = getattr(options, field)
    if not isinstance(before, tuple):
        return msgspec.structs.replace(options, **{field: value})
    kept = before if field in _CUMULATIVE_FIELDS else ()
    return msgspec.structs.replace(options, **{field: tuple(dict.fromkeys((*kept, *value.split("\n"))))})
