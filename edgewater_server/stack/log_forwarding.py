"""Repeat the logs of the services of `edgewater up` in its own JSON log, where a container's log collector sees them.

The services still write text to their files, which `edgewater logs` and the supervisor read.
"""

import itertools
import logging
import os
import re
from collections.abc import Iterable, Iterator
from datetime import datetime
from pathlib import Path

from edgewater.status.service_environment import LOG_FORMAT_VARIABLE
from edgewater_server.status.service_logs import ServiceLogFollower, ServiceLogLine

_HEADER = re.compile(r"(.{23}) (DEBUG|INFO|WARNING|ERROR|CRITICAL) (\S+?):? (.*)", re.DOTALL)
_TRACEBACK = "\nTraceback (most recent call last):\n"
_INDENT = "    "


class LogForwarder:
    """Forwards what is added to the logs in `run_dir` from now on. Create it before the services start."""

    def __init__(self, run_dir: Path) -> None:
        os.environ.pop(LOG_FORMAT_VARIABLE, None)
        self._follower = ServiceLogFollower(run_dir, [])

    def poll(self) -> None:
        """Log the new messages."""
        for record in parse_records(line for line in self._follower.poll() if line.part != "up"):
            logging.getLogger().handle(record)


def parse_records(lines: Iterable[ServiceLogLine]) -> Iterator[logging.LogRecord]:
    """Yield a record for each message with its indented lines, and for each other line that a service printed."""
    for service, service_lines in itertools.groupby(lines, lambda line: line.part):
        messages: list[list[str]] = []
        for line in service_lines:
            if messages and line.text.startswith(" "):
                messages[-1].append(line.text.removeprefix(_INDENT))
            elif line.text:
                messages.append([line.text])
        yield from (_parse_record(service, "\n".join(message)) for message in messages)


def _parse_record(service: str, text: str) -> logging.LogRecord:
    header = _HEADER.fullmatch(text)
    if header is None:
        level = logging.ERROR if text.startswith(("edgewater: ", _TRACEBACK[1:])) else logging.INFO
        record = logging.LogRecord("stdout", level, "", 0, text, None, None)
    else:
        time, level_name, logger, rest = header.groups()
        message, traceback, frames = rest.partition(_TRACEBACK)
        record = logging.LogRecord(logger, logging.getLevelNamesMapping()[level_name], "", 0, message, None, None)
        record.exc_text = (traceback + frames).lstrip("\n")
        try:
            record.created = datetime.fromisoformat(time).timestamp()
        except ValueError:
            record.msg = text  # A function printed something that only resembles a message.
    record.edgewater_service = service
    return record
