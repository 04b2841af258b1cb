"""The one way in which text from outside reaches a terminal or a log: names, reasons, payloads, errors.

Device ids, MQTT client ids, column names and the words of an error come from anybody. A terminal obeys what is in them:
clear the screen, set the title, turn what follows around (U+202E). A line end makes a log say what never happened.

**Delivery**: pure; text of letters, digits and signs of any language comes out as it went in. **Bounds**: none; whoever
shows it cuts it.
"""

from __future__ import annotations

import logging

__all__ = ["escaped", "escaped_lines", "log_to_stderr"]


def escaped(text: str) -> str:
    """`text` on one line, with whatever a terminal would not just show (control characters, C1 and bidirectional ones
    too) as escapes like \\x1b."""
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode() for character in text
    )


def escaped_lines(text: str) -> str:
    """As `escaped` for text of our own that has several lines."""
    return text if text.isprintable() else "\n".join(map(escaped, text.split("\n")))


class _LogFormatter(logging.Formatter):
    """No text can begin a line of the log but the logger: further lines of a message or a traceback are indented."""

    def format(self, record: logging.LogRecord) -> str:
        return escaped_lines(super().format(record)).replace("\n", "\n    ")


def log_to_stderr(level: int, format: str, datefmt: str | None = None) -> None:
    """Have this process log to standard error; does nothing where logging is set up already."""
    handler = logging.StreamHandler()
    handler.setFormatter(_LogFormatter(format, datefmt))
    logging.basicConfig(level=level, handlers=[handler])
