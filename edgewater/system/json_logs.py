"""Write a service's log as one JSON object a line on standard error.

That includes the records of libraries, warnings, uncaught exceptions of any thread, and whatever the process prints.

Limits: what native code writes to the descriptors, such as the last words of a crash, stays plain text. It could be
converted only by a thread, which would not survive that crash.
"""

from __future__ import annotations

import atexit
import functools
import io
import json
import logging
import os
import sys
import threading
from datetime import UTC, datetime
from typing import TextIO

from edgewater.system.processes.background_threads import start_thread_without_signals

_LINE_CHARACTERS_MAX = 64 * 1024
_ERROR_PREFIX = "edgewater: "
_RELAY_TIMEOUT_S = 1.0


class _JsonFormatter(logging.Formatter):
    """Formats a record of `service`. A record that is forwarded for another one has `edgewater_service`."""

    def __init__(self, service: str) -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        entry = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")[:-6] + "Z",
            "level": record.levelname,
            "service": str(getattr(record, "edgewater_service", self._service)),
            "logger": record.name,
            "message": record.getMessage(),
        }
        exception = self.formatException(record.exc_info) if record.exc_info else record.exc_text
        if exception or record.stack_info:
            entry["exception"] = "\n".join(filter(None, (exception, record.stack_info)))
        return json.dumps(entry)  # The result is ASCII, so no text can control a terminal.


class _PrintedText(io.TextIOBase):
    """Stands in for `stream`. Each write that ends a line becomes one record, so a `print()` stays in one piece."""

    def __init__(self, stream: TextIO, name: str, level: int, handler: logging.Handler) -> None:
        self._stream = stream
        self._name = name
        self._level = level
        self._handler = handler
        self._unfinished: dict[int, str] = {}

    @property
    def buffer(self) -> object:
        return self._stream.buffer

    @property
    def encoding(self) -> str:  # type: ignore[override]  # read-only, as in every text stream
        return "utf-8"

    def fileno(self) -> int:
        return self._stream.fileno()

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        thread = threading.get_ident()
        message = self._unfinished.pop(thread, "") + text
        if not message.endswith("\n") and len(message) < _LINE_CHARACTERS_MAX:
            self._unfinished[thread] = message
        else:
            self._emit(message)
        return len(text)

    def finish(self) -> None:
        """Write the text that has no newline yet."""
        while self._unfinished:
            self._emit(self._unfinished.popitem()[1])

    def _emit(self, message: str) -> None:
        if message := message.strip("\n"):
            level = logging.ERROR if message.startswith(_ERROR_PREFIX) else self._level
            # This bypasses the loggers, because a handler that the user's code has added may itself print.
            self._handler.handle(logging.LogRecord(self._name, level, "", 0, message, None, None))


class _JsonHandler(logging.StreamHandler[TextIO]):
    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 - the name is logging's
        # Logging reports its errors on standard error, which leads back here if the stream cannot be written.
        if not isinstance(sys.exception(), OSError) and not self.stream.closed:
            super().handleError(record)


def log_as_json(service: str) -> None:
    """Replace the root logger's handlers, standard output and standard error."""
    handler = _JsonHandler(sys.stderr)
    handler.setFormatter(_JsonFormatter(service))
    root = logging.getLogger()
    logging.basicConfig(level=min(root.level, logging.INFO), handlers=[handler], force=True)
    logging.captureWarnings(True)
    for name, level in (("stdout", logging.INFO), ("stderr", logging.WARNING)):
        printed = _PrintedText(getattr(sys, name), name, level, handler)
        setattr(sys, name, printed)
        atexit.register(printed.finish)
    sys.excepthook = lambda _kind, error, _trace: _log_uncaught("the main thread", error)
    threading.excepthook = lambda hook: _log_uncaught(f"thread {getattr(hook.thread, 'name', '')}", hook.exc_value)
    sys.unraisablehook = lambda hook: _log_uncaught("a finalizer or callback", hook.exc_value)


def _log_uncaught(where: str, error: BaseException | None) -> None:
    if not isinstance(error, SystemExit):
        logging.getLogger("edgewater").error("uncaught exception in %s", where, exc_info=error)


@functools.cache
def open_relay() -> int:
    """Return the writing end of a pipe whose lines this process prints, for the output of its children."""
    read_descriptor, write_descriptor = os.pipe()

    def relay() -> None:
        with open(read_descriptor, encoding="utf-8", errors="replace") as pipe:
            while line := pipe.readline(_LINE_CHARACTERS_MAX):
                print(line.rstrip("\n"))

    def finish() -> None:
        os.close(write_descriptor)
        thread.join(_RELAY_TIMEOUT_S)

    thread = start_thread_without_signals(relay, "output relay")
    atexit.register(finish)
    return write_descriptor
