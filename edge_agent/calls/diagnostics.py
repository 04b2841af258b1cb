"""What an agent tells of itself when it is called: `@logs`, its last lines, and `@support`, these and its state.

**Bounds**: LINES_MAX lines of CHARACTERS_MAX, in memory.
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
from edgewater.errors import redacted
from edgewater.protocol.call_messages import Call, Reply, json_reply

__all__ = ["Support", "without_secrets"]

LINES_MAX = 300
CHARACTERS_MAX = 500
_WORDS = r"(?i:password|passwd|secret|token|credentials?|[_-]key|apikey)"
_SAID = re.compile(rf"""({_WORDS}["']?\s*[=:]\s*|(?i:bearer|basic) )("[^"]*"|'[^']*'|[^\s&,;]+)""")


def without_secrets(value: Any) -> Any:
    """Without passwords in URLs, what follows `token=` and its like, and the values of variables called so."""
    known = [text for name, text in os.environ.items() if len(text) > 3 and re.search(_WORDS, name)]

    def clean(one: Any) -> Any:
        if isinstance(one, dict):
            return {key: clean(each) for key, each in one.items()}
        if isinstance(one, list):
            return [clean(each) for each in one]
        if one is None or isinstance(one, int | float):
            return one
        text = str(one).encode(errors="replace").decode()
        for secret in known:
            text = text.replace(secret, "***")
        return _SAID.sub(r"\1***", re.sub(r"://\S+", lambda url: redacted(f"x{url[0]}")[1:], text))

    return clean(value)


class Support(logging.Handler):
    """Keeps what is logged."""

    FUNCTIONS = ("@logs", "@support")

    def __init__(self, settings: AgentSettings, status: Callable[[], dict[str, Any]]) -> None:
        super().__init__()
        self._settings = {**asdict(settings), "mqtt": redacted(settings.mqtt), "join": settings.join.partition("#")[0]}
        self._status = status
        self._lines: deque[dict[str, Any]] = deque(maxlen=LINES_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        """As logging has it."""
        text = without_secrets(f"{record.levelname} {record.getMessage()}")[:CHARACTERS_MAX]
        self._lines.append({"id": str(time.monotonic_ns()), "at": record.created, "text": text})

    def answer(self, call: Call) -> Reply:
        """With the lines after the one whose id is the query; all, where that is not among them."""
        lines = list(self._lines)
        first = next((number + 1 for number, line in enumerate(lines) if line["id"] == call.query), 0)
        found: dict[str, Any] = {}
        if call.function == "@support":
            found = {"edgewater": version_text(), "python": sys.version, "system": list(os.uname())}
            found |= without_secrets({"at": time.time(), "settings": self._settings, "status": self._status()})
        return json_reply(call.id, {**found, "log": lines[first:]})
