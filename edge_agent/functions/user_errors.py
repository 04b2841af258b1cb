"""The exceptions in a user's function: describe one in a line, find its place, and the one that ends a hung call."""

from __future__ import annotations

from types import TracebackType

from edgewater.errors import EdgewaterError

from .ipc_messages import TEXT_CHARACTERS_MAX

CLEANUP_S = 2.0
"""The time that a call has for its `finally` blocks after its timeout."""


class TimeoutExit(SystemExit):
    """Raised inside a call that has exceeded its timeout. A driver would catch TimeoutError, which is an OSError."""


def locate_function(path: str, call: object) -> str:
    """Return `file:line` of a function defined in `path`, or just the path if the line is unknown."""
    code = getattr(call, "__code__", None)
    return path if code is None else f"{path}:{code.co_firstlineno}"


def locate_error(error: BaseException, path: str, fallback: str = "") -> str:
    """Return `file:line` of the last traceback frame in `path`, or else of the last frame.

    An EdgewaterError with no frame in `path` is about a function's return value, so its location is `fallback`.
    """
    location = ""
    reached_user_file = False
    trace: TracebackType | None = error.__traceback__
    while trace is not None:
        filename = trace.tb_frame.f_code.co_filename
        if filename == path or not reached_user_file:
            location = f"{filename}:{trace.tb_lineno}"
            reached_user_file = reached_user_file or filename == path
        trace = trace.tb_next

    if isinstance(error, SyntaxError) and error.filename:
        return f"{error.filename}:{error.lineno}"
    if isinstance(error, EdgewaterError) and not reached_user_file:
        return fallback
    return location


def format_user_error(error: BaseException) -> str:
    """Return a one-line description of `error`."""
    try:
        text = str(error) if isinstance(error, EdgewaterError) else f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - a user's exception may have a broken __str__
        text = f"{type(error).__name__} (its message cannot be formatted)"
    # A file name that is not UTF-8 has surrogates, which cannot be sent.
    return text.replace("\n", " ").encode(errors="backslashreplace").decode()[:TEXT_CHARACTERS_MAX]
