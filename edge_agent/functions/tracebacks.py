"""Format the traceback of each distinct error of a function's process once.

Errors are the same if they have the same type and were raised along the same lines, and so were their causes. Messages
are ignored, because they often contain a measured value or a time. Edgewater's own errors have no traceback, because
their message says what to change.

Limits: a process formats TRACEBACKS_MAX tracebacks. The agent shortens them further once it has masked the secrets.
"""

from __future__ import annotations

import os
from types import TracebackType

from edgewater.errors import EdgewaterError

from .ipc_messages import TEXT_CHARACTERS_MAX, ErrorTraceback

TRACEBACKS_MAX = 16
_LINES_MAX = 100
_CAUSES_MAX = 5
_AGENT_FOLDER = os.path.dirname(__file__) + os.sep


def drop_middle_lines(lines: list[str], count: int) -> list[str]:
    """Return at most `count` lines. The first show how the function began, and the last where it failed."""
    if len(lines) <= count:
        return lines
    head = count // 3
    tail = count - head - 1
    return [*lines[:head], "  ...", *lines[len(lines) - tail :]]


class TracebackFilter:
    """Remembers the errors of the function file `path`. It is not thread-safe."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._signatures: set[str] = set()

    def format_if_new(self, error: BaseException) -> ErrorTraceback | None:
        """Return the traceback without the agent's frames, or None if it is known or would add nothing."""
        if isinstance(error, EdgewaterError) or len(self._signatures) >= TRACEBACKS_MAX:
            return None

        signature = _compute_signature(error)
        if signature in self._signatures:
            return None
        self._signatures.add(signature)

        first_frame = self._find_first_frame(error)
        if first_frame is None:
            return None

        import traceback  # A process that never fails does not pay for this module.

        lines = "".join(traceback.format_exception(type(error), error, first_frame)).splitlines()
        text = "\n".join(line[:TEXT_CHARACTERS_MAX] for line in drop_middle_lines(lines, _LINES_MAX))
        return ErrorTraceback(signature, text.encode(errors="backslashreplace").decode())

    def _find_first_frame(self, error: BaseException) -> TracebackType | None:
        """Return the first frame in the function's file, or else the first that is not the agent's."""
        frames = _list_frames(error)
        for frame in frames:
            if frame.tb_frame.f_code.co_filename == self._path:
                return frame
        for frame in frames:
            if not frame.tb_frame.f_code.co_filename.startswith(_AGENT_FOLDER):
                return frame
        return None


def _list_frames(error: BaseException) -> list[TracebackType]:
    frames = []
    frame = error.__traceback__
    while frame is not None:
        frames.append(frame)
        frame = frame.tb_next
    return frames


def _compute_signature(error: BaseException) -> str:
    # Repeated lines count once, so neither the depth of a recursion nor raising the same object again is a new error.
    parts: dict[str, None] = {}
    current: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if current is None:
            break
        parts[type(current).__qualname__] = None
        for frame in _list_frames(current):
            filename = frame.tb_frame.f_code.co_filename
            if not filename.startswith(_AGENT_FOLDER):
                parts[f"{filename!a}:{frame.tb_lineno}"] = None
        current = current.__cause__ or current.__context__
    return " ".join(drop_middle_lines(list(parts), _LINES_MAX))
