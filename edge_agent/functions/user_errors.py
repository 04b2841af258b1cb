"""The exceptions in a user's function: describe one in a line, find its place, and the one that ends a hung call."""

from __future__ import annotations

import sys
from types import TracebackType

from edgewater.errors import EdgewaterError

from .ipc_messages import TEXT_CHARACTERS_MAX

CLEANUP_S = 2.0
"""The time that a call has for its `finally` blocks after its timeout."""
_SERVER_PYTHON_MIN = (3, 14)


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
    text += explain_older_python(error)

    # A file name that is not UTF-8 has surrogates, which cannot be sent.
    return text.replace("\n", " ").encode(errors="backslashreplace").decode()[:TEXT_CHARACTERS_MAX]


def explain_older_python(error: BaseException) -> str:
    """Return a clause to append to `error` if its code may work on the server's Python but not on this one."""
    if sys.version_info[:2] >= _SERVER_PYTHON_MIN:
        return ""

    python = f"this is Python {sys.version_info.major}.{sys.version_info.minor}"
    if type(error) is SyntaxError:
        return f"; {python}, which may be too old for that syntax"
    if isinstance(error, NameError) and _is_from_type_hint(error):
        return f"; {python}, which evaluates type hints, so start the file with `from __future__ import annotations`"
    return ""


def _is_from_type_hint(error: NameError) -> bool:
    import ast
    import inspect
    import linecache

    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    # The body of a function may fail at every call, which is too often to parse its file.
    if trace is None or trace.tb_frame.f_code.co_flags & inspect.CO_OPTIMIZED:
        return False

    try:
        tree = ast.parse("".join(linecache.getlines(trace.tb_frame.f_code.co_filename)))
    except (SyntaxError, ValueError):
        return False  # The file has changed since it was loaded.
    for node in ast.walk(tree):
        hint = getattr(node, "annotation", None) or getattr(node, "returns", None)
        for part in ast.walk(hint) if hint else ():
            if isinstance(part, ast.Name) and (part.id, part.lineno) == (error.name, trace.tb_lineno):
                return True
    return False
