"""The agent's diagnostic calls: `@logs` returns its recent log lines, and `@support` adds its settings and status.

Limits: LINES_MAX lines of up to CHARACTERS_MAX characters are kept in memory.
"""

from __future__ import annotations

import logging
import os
import re
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from edge_agent.settings import AgentSettings
from edgewater.cli.dispatch import version_text
from edgewater.errors import redact_url
from edgewater.protocol.call_messages import Call, Reply, json_reply

__all__ = ["DiagnosticsHandler", "redact_secrets"]

LINES_MAX = 300
CHARACTERS_MAX = 500
_MASKED_KEYS = r"(?i:password|passwd|secret|token|credentials?|[_-]key|apikey)"
_SECRET_ASSIGNMENT = re.compile(rf"""({_MASKED_KEYS}["']?\s*[=:]\s*|(?i:bearer|basic) )("[^"]*"|'[^']*'|[^\s&,;]+)""")


def redact_secrets(value: Any) -> Any:
    """Return a copy of `value` with secrets masked.

    This covers passwords in URLs, values after `token=` and similar keys, and the values of environment variables with
    such names.
    """
    environment_secrets = [text for name, text in os.environ.items() if len(text) > 3 and re.search(_MASKED_KEYS, name)]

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


class DiagnosticsHandler(logging.Handler):
    """A logging handler that buffers recent lines and answers the diagnostic calls."""

    FUNCTIONS = ("@logs", "@support")

    def __init__(self, settings: AgentSettings, status: Callable[[], dict[str, Any]]) -> None:
        super().__init__()
        self._settings = {
            **asdict(settings),
            "mqtt": redact_url(settings.mqtt),
            "join": settings.join.partition("#")[0],
        }
        self._status = status
        self._lines: deque[dict[str, Any]] = deque(maxlen=LINES_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        text = redact_secrets(f"{record.levelname} {record.getMessage()}")[:CHARACTERS_MAX]
        self._lines.append({"id": str(time.monotonic_ns()), "at": record.created, "text": text})

    def build_reply(self, call: Call) -> Reply:
        """Return the log lines after the one whose id is the call's query, or all lines if that id is not buffered."""
        lines = list(self._lines)
        first = next((index + 1 for index, line in enumerate(lines) if line["id"] == call.query), 0)
        report: dict[str, Any] = {}
        if call.function == "@support":
            report = {"edgewater": version_text(), "python": sys.version, "system": list(os.uname())}
            report |= redact_secrets({"at": time.time(), "settings": self._settings, "status": self._status()})
        return json_reply(call.id, {**report, "log": lines[first:]})
