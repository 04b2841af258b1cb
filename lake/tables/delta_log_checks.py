"""Find the files of a Delta log that a power loss has torn."""

import json

from edgewater.errors import RetryError
from lake.stores.paths import parse_record_numbers
from lake.stores.storage import Storage
from lake.tables.delta_log_cleanup import (
    parse_checkpoint_versions,
)


def find_broken_versions(storage: Storage, folder: str, version: int) -> list[int]:
    """Return the versions after `version` from the first missing or truncated one on, newest first.

    Raise RetryError if the file is missing because of cleanup, which means that `version` is outdated.
    """
    log = f"{folder}/_delta_log"
    last = max(parse_record_numbers(storage.list(log)), default=version)

    for number in range(version + 1, last + 1):
        content = storage.read(f"{log}/{number:020d}.json")
        # List the checkpoints after reading, because a checkpoint exists before the files that it replaces are
        # deleted. Its name is enough, since only published versions get a checkpoint.
        if content is None and number <= max(parse_checkpoint_versions(storage.list(log)), default=-1):
            raise RetryError(f"other processes advanced {folder} while this one was paused; try again")
        if content is None or not _is_complete_log_file(content):
            return list(range(last, number - 1, -1))
    return []


def _is_complete_log_file(content: bytes) -> bool:
    """Return True if a Delta log file is not truncated: it has lines of JSON, and no newline after the last."""
    try:
        lines = [json.loads(line) for line in content.splitlines()]
    except ValueError:
        return False
    return bool(lines) and not content.endswith(b"\n")
