"""Append messages to a file, as lines of JSON.

Guarantees: in a regular file, a message counts as sent only when it is on the disk. It starts on a line of its own,
even if a power loss or a full disk has cut the previous line short.
"""

import os
import stat
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from edgewater.system.files.durable_files import sync_entry
from edgewater_server.alarms.definition.config_types import Receiver

from .notification import SENT, Notification, Outcome
from .payloads import build_payload

_NEW_FILE_MODE = 0o640
"""Messages have readings, and the file is usually outside the private data folder."""


def send(receiver: Receiver, messages: Sequence[Notification]) -> Iterator[Outcome]:
    """Append the messages to the file, with one sync for all of them."""
    path = Path(receiver.places[0])
    with open(path, "ab", opener=partial(os.open, mode=_NEW_FILE_MODE)) as file:
        status = os.fstat(file.fileno())
        is_regular = stat.S_ISREG(status.st_mode)
        if is_regular and status.st_size and _ends_within_line(path):
            file.write(b"\n")

        for message in messages:
            file.write(build_payload(receiver, message) + b"\n")
            file.flush()  # One write for each line keeps it whole if several receivers share the file.
            if not is_regular:
                yield SENT  # A pipe or a terminal cannot be synced.

        if is_regular:
            os.fsync(file.fileno())
            sync_entry(path.resolve())
            yield from [SENT] * len(messages)


def _ends_within_line(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            file.seek(-1, os.SEEK_END)
            return file.read(1) != b"\n"
    except PermissionError:
        return False  # Appending needs no permission to read.
