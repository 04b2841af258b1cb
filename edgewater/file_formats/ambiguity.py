"""What only the user can say about a file: two plans fit it, and a wrong one would give wrong readings silently."""

from __future__ import annotations

import msgspec

__all__ = ["Answer", "Question"]


class Answer(msgspec.Struct, frozen=True, kw_only=True):
    """One of the ways to read the file."""

    option: str
    """As for a command line: `--date-order dmy`. A word in capitals is for the user to fill in."""
    field: str
    """The field of `Options` that it sets; `value` is what to set, empty where the user has to fill it in."""
    value: str = ""
    meaning: str
    """In a few words: "3 April 2024"."""
    rows: tuple[tuple[str, ...], ...] = ()
    """Some rows as they would be: time, name and value."""


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """Nothing may be written before one of `answers` was given with the options."""

    subject: str
    """What is in doubt, with the cell or line that shows it."""
    answers: tuple[Answer, ...]

    def text(self) -> str:
        """For a terminal or a message: the question, and each answer with its option and rows."""
        lines = [self.subject]
        for answer in self.answers:
            lines.append(f"  {answer.option}    {answer.meaning}")
            lines += ["      " + "  ".join(row) for row in answer.rows]
        return "\n".join(lines)
