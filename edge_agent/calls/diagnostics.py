"""The agent's diagnostic calls: `@logs` returns its recent log lines, and `@support` adds its settings and status.

The lines include what functions print, and the tracebacks of their errors. `@logs?tracebacks` returns only those, for
the console. Nothing is sent until someone asks.

Limits: LINES_MAX lines of the agent, OUTPUT_LINES_MAX printed lines and TRACEBACKS_MAX tracebacks are kept in memory,
separately, so that a function that prints or fails a lot displaces nothing else. A line is cut after CHARACTERS_MAX
characters.
"""

from __future__ import annotations

import itertools
import logging
import os
import re
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict
from typing import Any, NamedTuple

from edge_agent.functions.supervision.secret_masking import SECRET_NAMES
from edge_agent.functions.tracebacks import TRACEBACKS_MAX
from edge_agent.settings import AgentSettings
from edgewater.cli.dispatch import version_text
from edgewater.errors import redact_url
from edgewater.protocol.call_messages import TRACEBACKS_QUERY, Call, Reply, json_reply

LINES_MAX = 300
OUTPUT_LINES_MAX = 200
CHARACTERS_MAX = 500
_INDENT = "    "
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f]")
_SECRET_ASSIGNMENT = re.compile(rf"""({SECRET_NAMES}["']?\s*[=:]\s*|(?i:bearer|basic) )("[^"]*"|'[^']*'|[^\s&,;]+)""")


def redact_secrets(value: Any) -> Any:
    """Return a copy of `value` with secrets masked.

    This covers passwords in URLs, values after `token=` and similar keys, and the values of environment variables with
    such names.
    """
    environment_secrets = [text for name, text in os.environ.items() if len(text) > 3 and re.search(SECRET_NAMES, name)]

    def redact(item: Any) -> Any:
        if isinstance(item, dict):
            return {key: redact(member) for key, member in item.items()}
        if isinstance(item, list):
            return [redact(member) for member in item]
        if item is None or isinstance(item, int | float):
            return item
        text = str(item).encode(errors="replace").decode()
        for secret in environment_secrets:
            text = text.replace(secret, "***")
        return _SECRET_ASSIGNMENT.sub(r"\1***", re.sub(r"://\S+", lambda url: redact_url(f"x{url[0]}")[1:], text))

    return redact(value)


def _cut(text: str) -> str:
    """Shorten a printed line in bytes, so that binary output cannot make a reply exceed its size limit."""
    return _CONTROL_CHARACTER.sub("\N{REPLACEMENT CHARACTER}", text).encode()[:CHARACTERS_MAX].decode(errors="ignore")


class _Line(NamedTuple):
    number: int
    time_s: float
    text: str


class DiagnosticsHandler(logging.Handler):
    """A logging handler that buffers recent lines and answers the diagnostic calls."""

    FUNCTIONS = ("@logs", "@support")

    def __init__(self, settings: AgentSettings, status: Callable[[], dict[str, Any]]) -> None:
        super().__init__()
        self._settings = {
            **asdict(settings),
            "mqtt": redact_url(settings.mqtt),
            "proxy": redact_url(settings.proxy),
            "join": settings.join.partition("#")[0],
            "function_config": settings.function_config and "***",
        }
        self._status = status
        self._lines: deque[_Line] = deque(maxlen=LINES_MAX)
        self._output: deque[_Line] = deque(maxlen=OUTPUT_LINES_MAX)
        self._tracebacks: deque[list[_Line]] = deque(maxlen=TRACEBACKS_MAX)
        """The lines of each traceback, after the message that it belongs to."""
        self._numbers = itertools.count(1)
        self._id_prefix = f"{os.urandom(4).hex()}-"

    def emit(self, record: logging.LogRecord) -> None:
        text = redact_secrets(f"{record.levelname} {record.getMessage()}")[:CHARACTERS_MAX]
        message = _Line(next(self._numbers), record.created, text)
        self._lines.append(message)

        if record.exc_text and not record.exc_info:  # The exception was raised in a function's process.
            lines = redact_secrets(record.exc_text.split("\n"))
            details = [_Line(next(self._numbers), record.created, _INDENT + _cut(line)) for line in lines]
            self._tracebacks.append([message, *details])

    def add_output(self, function: str, lines: list[str]) -> None:
        """Keep the lines that a function has printed."""
        now_s = time.time()
        for line in lines[-OUTPUT_LINES_MAX:]:
            # Redaction is slow, so it waits until someone asks. The margin keeps a password that is cut recognizable.
            self._output.append(_Line(next(self._numbers), now_s, f"PRINT {function}: {line[: 2 * CHARACTERS_MAX]}"))

    def _list_lines_after(self, line_id: str) -> list[dict[str, Any]]:
        number = line_id.removeprefix(self._id_prefix)
        after = int(number) if number != line_id and number.isdecimal() and len(number) < 20 else 0
        new_output = [line for line in self._output if line.number > after]
        redacted = redact_secrets([line.text for line in new_output])
        lines = {line for line in itertools.chain(list(self._lines), *self._tracebacks) if line.number > after}
        lines |= {_Line(line.number, line.time_s, _cut(text)) for line, text in zip(new_output, redacted, strict=True)}
        return [
            {"id": f"{self._id_prefix}{line.number}", "at": line.time_s, "text": line.text} for line in sorted(lines)
        ]

    def _list_tracebacks(self) -> list[dict[str, Any]]:
        return [
            {
                "at": message.time_s,
                "text": message.text.partition(" ")[2],
                "traceback": "\n".join(line.text.removeprefix(_INDENT) for line in details),
            }
            for message, *details in self._tracebacks
        ]

    def build_reply(self, call: Call) -> Reply:
        """Return the log lines after the one whose id is the call's query, or all if that is from another run."""
        if call.query == TRACEBACKS_QUERY:
            return json_reply(call.id, {"log": self._list_tracebacks()})

        report: dict[str, Any] = {}
        if call.function == "@support":
            report = {"edgewater": version_text(), "python": sys.version, "system": list(os.uname())}
            report |= redact_secrets({"at": time.time(), "settings": self._settings, "status": self._status()})
        return json_reply(call.id, {**report, "log": self._list_lines_after(call.query)})
