"""Back up the MQTT broker's journals so that each message is in the copy of its journal or of the log, but not in both.

Only the mappings' outbox could recognize such a duplicate after a restore, and while they run, no copy of it matches
that of the log. The backup therefore waits until the journaled messages are in the log, which it copies next, and
leaves them out.

Limits: a journal from which nothing is taken for STUCK_AFTER_S is copied with its messages. So are those of a stopped
stack, together with the outbox.
"""

import time
from collections.abc import Callable
from pathlib import Path

from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_copies import copy_file
from edgewater.text.plurals import count_of
from edgewater_server.brokers.mqtt_broker.journal import JournalContent, encode_state, read_journal
from edgewater_server.stack_files.data_directory import find_lock_holder
from stream_jobs.ingest.mappings.outbox.files import OUTBOX_FILES
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER, JOURNAL_SUFFIX, list_journals

STUCK_AFTER_S = 15.0
_POLL_INTERVAL_S = 0.25


def is_journal_or_outbox(path: Path, directory: Path) -> bool:
    return path.parent == directory / JOURNAL_FOLDER and (path.suffix == JOURNAL_SUFFIX or path.name in OUTBOX_FILES)


def copy_journals(directory: Path, target: Path, warn: Callable[[str], None]) -> bool:
    """Copy the journals of the stack in `directory` into the backup `target`. Call this before the log is copied.

    Return True if the stack is stopped. If it starts before the log has been copied, call this again.
    """
    for earlier_copy in list((target / JOURNAL_FOLDER).glob("*")):
        if is_journal_or_outbox(earlier_copy, target):
            earlier_copy.unlink()

    journals, behind = _wait_for_mappings(directory)
    is_running = find_lock_holder(directory) is not None

    for path, journal in journals.items():
        if is_running and path in behind:
            warn(
                f"mapping {path.stem} has stored nothing for {STUCK_AFTER_S:g} s, so the backup has its journal with "
                f"{count_of(len(journal.records), 'message')}, which a restore may store twice; see `edgewater status`"
            )

        copy = target / JOURNAL_FOLDER / path.name
        copy.parent.mkdir(exist_ok=True)
        with open_replacement(copy, Sync.FILE, mode=0o600) as file:
            file.write(journal.data if path in behind or not is_running else encode_state(journal.state))

    if not is_running:
        _copy_outbox(directory / JOURNAL_FOLDER, target / JOURNAL_FOLDER)
    return not is_running


def _copy_outbox(folder: Path, target: Path) -> None:
    for name in OUTBOX_FILES:
        if (folder / name).is_file():
            target.mkdir(exist_ok=True)
            copy_file(folder / name, target / name)


def _wait_for_mappings(directory: Path) -> tuple[dict[Path, JournalContent], list[Path]]:
    """Wait until the messages that are journaled now are in the log. Return all journals, and those that are behind."""
    journals = _read_journals(directory)
    # Whole records are compared, because numbers start again with the broker, and a mapping can be renamed.
    awaited = {journal.records[-1] for journal in journals.values() if journal.records}
    previous_oldest: list[bytes] = []
    progress_at_s = time.monotonic()

    while True:
        behind = [path for path, journal in journals.items() if not awaited.isdisjoint(journal.records)]
        if not behind or find_lock_holder(directory) is None:
            return journals, behind

        oldest = [journals[path].records[0] for path in behind]
        if oldest != previous_oldest:
            previous_oldest = oldest
            progress_at_s = time.monotonic()
        elif time.monotonic() - progress_at_s >= STUCK_AFTER_S:
            return journals, behind

        time.sleep(_POLL_INTERVAL_S)
        journals = _read_journals(directory)


def _read_journals(directory: Path) -> dict[Path, JournalContent]:
    folder = directory / JOURNAL_FOLDER
    while True:
        journals = {path: read_journal(path) for path in list_journals(folder)}
        if list(journals) == list_journals(folder):  # Otherwise a mapping was renamed meanwhile.
            return journals
