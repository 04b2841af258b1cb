"""Remember which journaled messages are covered, which means that their rows have been collected already.

A journal delivers its messages in order, so one mark for each of its starts is enough: the last covered number.

Limits: a mark stays while a journal's file has its start id. Of the others, at most one for each session and twice
SPARE_MARKS are kept.
"""

import logging
import os
from collections.abc import Collection
from pathlib import Path

from edgewater.system.files.durable_folders import sync_folder
from stream_jobs.ingest.mappings.stack_journal import list_journals

_log = logging.getLogger(__name__)

SPARE_MARKS = 16


class JournalMarks:
    """`numbers` has the marks by their hexadecimal start ids, oldest first."""

    def __init__(self, folder: Path, numbers: dict[bytes, int]) -> None:
        self._folder = folder
        self.numbers = numbers
        self.has_advanced = False
        self._old_count = 0
        """How many old marks the last pruning had to keep."""

    def advance(self, message_id: tuple[bytes, int]) -> bool:
        """Cover a message. Return False if it was covered already."""
        start_id, number = message_id
        if number <= self.numbers.get(start_id, 0):
            return False
        self.numbers[start_id] = number
        self.has_advanced = True
        return True

    def prune(self, session_count: int) -> None:
        """Forget the starts that cannot be replayed. The latest stay, because a journal may be only in memory."""
        old_ids = list(self.numbers)[: -(session_count + SPARE_MARKS)]
        if len(old_ids) <= self._old_count + SPARE_MARKS:
            return

        try:
            unused_ids = self._find_unused(old_ids)
        except OSError as error:
            _log.warning("the outbox keeps its old marks, because a journal cannot be read: %s", error)
            unused_ids = set()
        for start_id in unused_ids:
            del self.numbers[start_id]
        self._old_count = len(old_ids) - len(unused_ids)

    def _find_unused(self, start_ids: Collection[bytes]) -> set[bytes]:
        unused_ids = set(start_ids)
        paths = list_journals(self._folder)
        for path in paths:
            with path.open("rb") as file:
                data = file.read()
                os.fsync(file.fileno())  # Otherwise a power cut could bring back messages that are gone now.
            unused_ids = {start_id for start_id in unused_ids if bytes.fromhex(start_id.decode()) not in data}

        sync_folder(self._folder)
        was_renamed = paths != list_journals(self._folder)
        return set() if was_renamed else unused_ids
