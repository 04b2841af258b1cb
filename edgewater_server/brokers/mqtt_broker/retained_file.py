"""Carry the retained messages from an orderly stop of the broker to its next start.

The file exists only in between. A copy that outlived a crash, or came from a backup, would revive outdated commands
such as an alarm's `ON`. It holds a CRC-32 and a msgpack array of `_SavedMessage`. An empty file, which fits on a
full disk, tells the next start that the messages could not be saved.
"""

import contextlib
import logging
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import sync_folder
from edgewater.text.plurals import count_of

from .wire.incoming import Message

_log = logging.getLogger(__name__)
_FILE = "mqtt.retained"
_CHECKSUM_BYTES = 4


class _SavedMessage(msgspec.Struct, frozen=True, gc=False):
    topic: str
    payload: bytes
    qos: int
    properties: bytes
    expiry_s: int | None
    arrived_us: int


def save_retained(run_dir: Path, messages: Sequence[Message]) -> None:
    """Write the messages for the next start. A failure is logged, and raises an alert at that start."""
    if not messages:
        return

    path = run_dir / _FILE
    body = msgspec.msgpack.encode(msgspec.convert(messages, prepare_type(list[_SavedMessage]), from_attributes=True))
    try:
        with open_replacement(path, Sync.FILE_AND_FOLDER, mode=0o600, temporary=run_dir / f"{_FILE}.tmp") as file:
            file.write(zlib.crc32(body).to_bytes(_CHECKSUM_BYTES))
            file.write(body)
    except OSError as error:
        _log.error("cannot save %s in %s: %s", count_of(len(messages), "retained message"), path, error.strerror)
        with contextlib.suppress(OSError):  # The log has the cause already.
            path.touch(0o600)


def take_retained(run_dir: Path, alert: Callable[[str], None]) -> list[Message]:
    """Delete the file, and return its messages that have not expired. If that fails, call `alert` and return none."""
    path = run_dir / _FILE
    try:
        data = path.read_bytes()
        path.unlink()
        sync_folder(run_dir)
        saved_messages = _decode(data)
    except FileNotFoundError:
        return []
    except (OSError, *DECODE_ERRORS) as error:
        alert(f"the retained messages in {path} were not loaded: {error}; check the disk, and publish them again")
        return []

    now_s = time.monotonic()
    now_us = time.time_ns() // 1000
    messages = []
    for saved in saved_messages:
        age_s = max(0, now_us - saved.arrived_us) / 1e6  # The clock may not be set yet.
        message = Message(**msgspec.structs.asdict(saved), retain=True, arrived_s=now_s - age_s, is_from_last_run=True)
        if not message.has_expired(now_s):
            messages.append(message)
    return messages


def _decode(data: bytes) -> list[_SavedMessage]:
    if not data:
        raise msgspec.DecodeError("they could not be saved when the broker stopped")

    body = memoryview(data)[_CHECKSUM_BYTES:]
    if int.from_bytes(data[:_CHECKSUM_BYTES]) != zlib.crc32(body):
        raise msgspec.DecodeError("the checksum is wrong")
    return msgspec.msgpack.decode(body, type=prepare_type(list[_SavedMessage]))
