"""Find damage in the files without which a lake cannot be opened: its identity, its records and its checkpoints."""

import zlib
from typing import TYPE_CHECKING

from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.records import Decision

if TYPE_CHECKING:
    from lake.transaction_log.coordinator import Coordinator

_SUFFIX = b',"crc32":"%08x"}\n'
_SUFFIX_BYTES = len(_SUFFIX % 0)
_CRC_POLYNOMIAL = 0xEDB88320
_CORRECTED_BYTES_MAX = 65_536
"""At this size, other damage looks like one flipped bit in one of 8,192 cases. A usual record has 2 KB."""


def is_intact(content: bytes) -> bool:
    """Return True if a document has the right checksum. One that a newer release has written is not damaged."""
    return content[-_SUFFIX_BYTES:] == _SUFFIX % zlib.crc32(content[:-_SUFFIX_BYTES])


def correct_flipped_bit(content: bytes) -> bytes | None:
    """Return the intact document that differs from `content` in one bit, or None if there is none."""
    if not _SUFFIX_BYTES < len(content) <= _CORRECTED_BYTES_MAX:
        return None
    text = bytearray(content[:-_SUFFIX_BYTES])
    suffix = content[-_SUFFIX_BYTES:]
    crc = zlib.crc32(text)
    if (int.from_bytes(suffix) ^ int.from_bytes(_SUFFIX % crc)).bit_count() == 1:
        return bytes(text) + _SUFFIX % crc

    # A flipped bit changes a CRC by a value that depends only on the bit's distance from the end.
    difference = 1
    for bit in reversed(range(8 * len(text))):
        difference = (difference >> 1) ^ (_CRC_POLYNOMIAL * (difference & 1))
        if suffix == _SUFFIX % (crc ^ difference):
            text[bit // 8] ^= 1 << bit % 8
            return bytes(text) + suffix
    return None


def list_log_files(storage: Storage) -> list[str]:
    """Return the paths of the identity, the checkpoints and the records, and that of a record that is missing."""
    checkpoints = paths.parse_record_numbers(storage.list(paths.CHECKPOINTS))
    records = paths.parse_record_numbers(storage.list(paths.TRANSACTIONS))
    file_paths = [paths.IDENTITY, *map(paths.checkpoint_path, checkpoints), *map(paths.transaction_path, records)]
    if missing := find_missing_record(storage):
        file_paths.append(missing)
    return file_paths


def find_missing_record(storage: Storage) -> str | None:
    """Return the path of the first record that readers would mistake for the end of the log, or None."""
    records = set(paths.parse_record_numbers(storage.list(paths.TRANSACTIONS)))
    number = _find_newest_checkpoint(storage) + 1
    while number in records:
        number += 1

    has_later_record = number < max(records, default=0)
    if not has_later_record and not (number == 1 and _has_delta_log(storage)):
        return None

    # A listing may lack a record that is being added, and a newer checkpoint may have replaced the record since.
    path = paths.transaction_path(number)
    return path if storage.size(path) is None and _find_newest_checkpoint(storage) < number else None


def _find_newest_checkpoint(storage: Storage) -> int:
    return max(paths.parse_record_numbers(storage.list(paths.CHECKPOINTS)), default=0)


def _has_delta_log(storage: Storage) -> bool:
    """Return True if a table has been published, which proves that there were records."""
    return any(storage.list(paths.delta_log_folder(table)) for table in storage.list(paths.TABLES))


def supersede_log_files(coordinator: Coordinator) -> None:
    """Replace all records and checkpoints by the state that this process has. That takes two new checkpoints."""
    for _ in range(2):
        staging = coordinator.read_state(lambda log_state: paths.new_staging(log_state.number))
        coordinator.commit(Decision(staging, {}, note="repair"))
        coordinator.write_checkpoint()
