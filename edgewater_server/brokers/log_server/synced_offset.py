"""The file `synced` of a partition holds the offset up to which its records have reached the disk.

A bad batch above that offset is a torn write, which recovery truncates. Below it, the disk has lost acknowledged data.
The batches themselves cannot tell the two apart, because a power loss may keep any of the unsynced sectors.

Guarantees: the offset is never too high. Only recovery syncs the file, so after a power loss it may be as old as the
kernel's last writeback. It has 8 bytes and a CRC-32, both little-endian, and is ignored if they do not match.
"""

import contextlib
import os
import zlib
from pathlib import Path

from edgewater.system.files.durable_folders import sync_folder

from .segment_summary import load_summary

SYNCED_FILE = "synced"
_OFFSET_BYTES = 8
_ANY_SIZE = 1 << 62


def _encode(offset: int) -> bytes:
    data = offset.to_bytes(_OFFSET_BYTES, "little")
    return data + zlib.crc32(data).to_bytes(4, "little")


def store_synced_offset(directory: Path, offset: int, *, sync: bool = False) -> None:
    """Overwrite the file in place. A full disk leaves the previous offset, which is still true."""
    with contextlib.suppress(OSError):
        descriptor = os.open(os.path.join(directory, SYNCED_FILE), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o640)
        try:
            os.pwrite(descriptor, _encode(offset), 0)
            if sync:
                os.fsync(descriptor)
                sync_folder(directory)
        finally:
            os.close(descriptor)


def load_synced_offset(directory: Path) -> int:
    """Return the highest offset that the file or the newest segment summary proves to have been synced, or 0."""
    try:
        data = (directory / SYNCED_FILE).read_bytes()
    except FileNotFoundError:
        data = b""
    offset = int.from_bytes(data[:_OFFSET_BYTES], "little")
    if not data.startswith(_encode(offset)):
        offset = 0

    # Earlier releases wrote only summaries.
    for path in sorted(directory.glob("*.seal"), reverse=True):
        base_offset = path.name.partition(".")[0]
        if base_offset.isdecimal() and (summary := load_summary(path, int(base_offset), _ANY_SIZE)):
            return max(offset, summary.next_offset)
    return offset
