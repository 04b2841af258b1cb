"""Escape untrusted text before it reaches a terminal or a log.

Device ids, MQTT client ids, column names, payloads and error messages can come from anyone. Control sequences in them
could clear the screen, set the window title or reverse the following text (U+202E). A newline could forge a log entry.

Printable text in any language passes through unchanged. Nothing is truncated here; that is up to the caller.
"""

from __future__ import annotations

import logging


def escape_text(text: str) -> str:
    r"""Return `text` on one line, with unprintable characters (including C1 and bidirectional controls) as escapes like
    \x1b.
    """
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode() for character in text
    )


def escape_lines(text: str) -> str:
    """Escape each line but keep the newlines. Use this for Edgewater's own multi-line text."""
    return text if text.isprintable() else "\n".join(map(escape_text, text.split("\n")))


class _LogFormatter(logging.Formatter):
    """A formatter that escapes messages and indents continuation lines, so that no text can forge a log entry."""

    def format(self, record: logging.LogRecord) -> str:
        return escape_lines(super().format(record)).replace("\n", "\n    ")


def log_to_stderr(level: int, format: str, datefmt: str | None = None) -> None:
    """Configure logging to standard error. Do nothing if logging is already configured."""
    handler = logging.StreamHandler()
    handler.setFormatter(_LogFormatter(format, datefmt))
    logging.basicConfig(level=level, handlers=[handler])
