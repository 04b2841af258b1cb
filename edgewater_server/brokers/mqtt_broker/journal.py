"""Keep one mapping's unacknowledged messages in memory, and in a file from which a restarted broker loads them.

docs/internals/mqtt-journal.md describes the format.

Guarantees: after `write()`, the messages survive a kill. After `sync()`, they survive a power cut. If the file cannot
be written, `error` says why, the messages stay in memory, and `compact()` writes them once it can. A message keeps its
id through restarts and renames, and no other message of any journal has that id.

Limits: after `compact()`, the file is at most twice as large as its messages, plus _GARBAGE_BYTES_MIN and the
preallocated space. Calls of `sync()` and `compact()` must not overlap; `journal_maintenance.py` sees to that.
"""

import asyncio
import contextlib
import hashlib
import os
import secrets
import struct
import time
import zlib
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.crash_points import crash_point
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.operating_system import sync_file_data

from .wire.incoming import Message

VERSION = 2
_GARBAGE_BYTES_MIN = 1024 * 1024
_CHECKSUM_BYTES = 4
_HEADER = struct.Struct("!IcQ")
"""The length of the record's body, its kind and its number. The checksum comes before it."""
_BODY_START = _CHECKSUM_BYTES + _HEADER.size
_NUMBER_BYTES = 8
_START_ID_BYTES = 8
_START_ID_END = _BODY_START + _START_ID_BYTES
_MESSAGE_HEADER = struct.Struct("!q?H")
"""The time of arrival, the retain flag and the length of the topic. The start id comes before it."""
_TOPIC_START = _START_ID_END + _MESSAGE_HEADER.size
MESSAGE_OVERHEAD_BYTES = _TOPIC_START
_MESSAGE = b"I"
_VERSION_1_MESSAGE = b"M"
_TRIM = b"T"
_STATE = b"S"
_FILLER = b"\xff"
"""The content of preallocated space. Zeros would look like the data that a file system has lost."""
_PREALLOCATE_BYTES = 64 * 1024
_SPARE_BYTES = 2048
_KEEP_PREALLOCATED_S = 60.0
"""How long a preallocated file is not emptied. Stored messages must go in the end, since devices can be erased."""
_SYNC_THREADS = ThreadPoolExecutor(thread_name_prefix="journal")
"""In the loop's own pool, slow syncs would delay logins."""


class JournalState(msgspec.Struct, frozen=True):
    """The mapping's topic filters, and the latest loss of messages with its Unix time."""

    topic: str = ""
    dropped: int = 0
    damaged_bytes: int = 0
    lost_at_s: float = 0.0
    more_topics: tuple[str, ...] = ()
    """The filters after the first."""

    @property
    def topics(self) -> tuple[str, ...]:
        return (self.topic, *self.more_topics) if self.topic else ()


class JournalContent(msgspec.Struct):
    """A journal's file. `records` are the unacknowledged messages in `data`, oldest first."""

    data: bytes
    records: deque[bytes] = msgspec.field(default_factory=deque)
    state: JournalState = JournalState()
    last_number: int = 0
    unreadable_bytes: int = 0


def _encode_record(kind: bytes, number: int, body: bytes = b"") -> bytes:
    checked = _HEADER.pack(len(body), kind, number) + body
    return zlib.crc32(checked).to_bytes(_CHECKSUM_BYTES) + checked


def _split_records(data: bytes) -> Iterator[tuple[bytes | None, bytes]]:
    """Yield the kind and the bytes of each record. The kind is None for bytes that cannot be read."""
    filler_start = len(data.rstrip(_FILLER))
    position = 0
    while position < filler_start:
        if position + _BODY_START > len(data):
            yield None, data[position:filler_start]
            return

        length, kind, _ = _HEADER.unpack_from(data, position + _CHECKSUM_BYTES)
        record = data[position : position + _BODY_START + length]
        if int.from_bytes(record[:_CHECKSUM_BYTES]) == zlib.crc32(record[_CHECKSUM_BYTES:]):
            yield kind, record
        else:
            yield None, record[: filler_start - position]
        position += len(record)


def get_number(record: bytes) -> int:
    number: int = _HEADER.unpack_from(record, _CHECKSUM_BYTES)[2]
    return number


def get_message_id(record: bytes) -> bytes:
    """Return the message's number, followed by the id of the start in which it was journaled."""
    return record[_BODY_START - _NUMBER_BYTES : _START_ID_END]


def measure_record(message: Message) -> int:
    """Return the bytes that the message would take in a journal."""
    return MESSAGE_OVERHEAD_BYTES + len(message.topic.encode()) + len(message.payload)


def split_message(record: bytes) -> tuple[bytes, bytes, int, bool]:
    """Return the encoded topic, the payload, the time of arrival and the retain flag."""
    arrived_us, retain, topic_bytes = _MESSAGE_HEADER.unpack_from(record, _START_ID_END)
    topic_end = _TOPIC_START + topic_bytes
    return record[_TOPIC_START:topic_end], record[topic_end:], arrived_us, retain


def decode_message(record: bytes) -> Message:
    topic, payload, arrived_us, retain = split_message(record)
    return Message(topic.decode(), payload, 1, retain, arrived_us=arrived_us)


def encode_state(state: JournalState) -> bytes:
    return _encode_record(_STATE, VERSION, msgspec.json.encode(state))


def read_journal(path: Path) -> JournalContent:
    """Read a journal without changing it. Raise StopError if it cannot be read, or is from a later release."""
    try:
        data = path.read_bytes()
    except FileNotFoundError, NotADirectoryError:
        data = b""
    except OSError as error:
        raise StopError(f"cannot read {path}: {error.strerror}; check its owner and the disk") from None

    content = JournalContent(data)
    version_1_id = b""
    for kind, record in _split_records(data):
        if kind is None:
            content.unreadable_bytes += len(record)
            continue

        number = get_number(record)
        if kind == _MESSAGE:
            content.records.append(record)
            content.last_number = number
        elif kind == _VERSION_1_MESSAGE:
            # This id is not random, because a power cut can bring the old file back after it was rewritten.
            version_1_id = version_1_id or hashlib.sha256(path.name.encode() + record).digest()[:_START_ID_BYTES]
            content.records.append(_encode_record(_MESSAGE, number, version_1_id + record[_BODY_START:]))
            content.last_number = number
        elif kind == _TRIM:
            while content.records and get_number(content.records[0]) <= number:
                content.records.popleft()
        elif kind == _STATE and number <= VERSION:
            content.state = msgspec.json.decode(record[_BODY_START:], type=prepare_type(JournalState))
        else:
            raise StopError(f"{path} was written by a later release; upgrade Edgewater")
    return content


class _RewriteOutdatedError(Exception):
    """The journal was renamed or closed while its new file was being synced."""


class Journal:
    """`records` are the encoded messages, oldest first, and `size` is the sum of their lengths.

    `preallocates` suits frequent syncs: one that leaves the file's length alone writes only a block, and no metadata.
    """

    def __init__(self, path: Path, *, preallocates: bool = False) -> None:
        """Load the file if it exists, and rewrite it. Only the broker may do that; others use `read_journal`."""
        content = read_journal(path)
        self.path = path
        self.records = content.records
        self.size = sum(map(len, self.records))
        self.state = content.state
        self.last_number = content.last_number
        self.unreadable_bytes = content.unreadable_bytes
        self.error = ""
        self._start_id = secrets.token_bytes(_START_ID_BYTES)
        """Numbers alone repeat after a restart, if the file was empty or has lost its end."""
        self._preallocates = preallocates
        self._is_closed = False
        self._descriptor: int | None = None
        self._file_bytes = 0
        self._preallocated_end = 0
        self._expected_bytes = _PREALLOCATE_BYTES
        """The size of the next preallocation. A quiet mapping would otherwise write far more filler than messages."""
        self._keep_until_s = 0.0
        self._written_during_rewrite: list[bytes] | None = None
        self._unwritten: list[bytes] = []
        self._last_trimmed: bytes | None = None
        self._written_state: JournalState | None = None
        self._is_name_synced = False

        self._synced_number = self.last_number
        # After a kill, the old file may not be durable, so the new one's name has to be.
        try:
            with self._replace_file(Sync.FILE_AND_FOLDER if self.records else Sync.NOTHING):
                pass
        except OSError as error:
            self._fail(error)

    def append(self, message: Message, *, retain: bool) -> None:
        topic = message.topic.encode()
        body = self._start_id + _MESSAGE_HEADER.pack(message.arrived_us, retain, len(topic)) + topic + message.payload
        self.last_number += 1
        record = _encode_record(_MESSAGE, self.last_number, body)
        self.records.append(record)
        self._unwritten.append(record)
        self.size += len(record)

    def trim_first(self) -> None:
        self._last_trimmed = self.records.popleft()
        self.size -= len(self._last_trimmed)

    def write(self) -> None:
        """Pass all changes to the operating system."""
        if self._last_trimmed is not None:
            self._unwritten.append(_encode_record(_TRIM, get_number(self._last_trimmed)))
            self._last_trimmed = None
        if self.state is not self._written_state:
            self._unwritten.insert(0, encode_state(self.state))
            self._written_state = self.state
        if not self._unwritten:
            return

        data = b"".join(self._unwritten)
        self._unwritten.clear()
        if self._written_during_rewrite is not None:
            self._written_during_rewrite.append(data)

        crash_point("mqtt.journal.write.before")
        try:
            while data and self._descriptor is not None:
                written = os.pwrite(self._descriptor, data, self._file_bytes)
                self._file_bytes += written
                data = data[written:]
        except OSError as error:
            self._fail(error)
        crash_point("mqtt.journal.write.after")

    def _fail(self, error: OSError) -> None:
        """Append nothing more, because the file may end in the middle of a record."""
        self.error = error.strerror or str(error)
        self._keep_until_s = 0.0
        self._close_file()

    async def compact(self) -> None:
        """Remove acknowledged messages from the file if that is worthwhile, and recover from an error."""
        if self._is_closed:
            return

        self.write()
        has_only_garbage = not self.records and self._file_bytes > len(encode_state(self.state))
        if has_only_garbage and time.monotonic() >= self._keep_until_s:
            self._truncate()
        if self.error or self._file_bytes > 2 * self.size + _GARBAGE_BYTES_MIN:
            await self._rewrite()

    def _truncate(self) -> None:
        """Empty the file. That works on a full disk, and spares the disk the pages that are still in the cache."""
        try:
            os.truncate(self.path, 0)
        except OSError as error:
            self._fail(error)
            return
        self._expected_bytes = min(2 * self._file_bytes + _SPARE_BYTES, _PREALLOCATE_BYTES)
        self._file_bytes = self._preallocated_end = 0
        self._written_state = None
        self.write()

    async def _rewrite(self) -> None:
        has_synced_messages = bool(self.records) and get_number(self.records[0]) <= self._synced_number
        try:
            with contextlib.suppress(_RewriteOutdatedError), self._replace_file(Sync.NOTHING) as file:
                if has_synced_messages:
                    await self._sync_replacement(file)
        except OSError as error:
            self._fail(error)

    async def _sync_replacement(self, file: BinaryIO) -> None:
        """Sync the new file while the old one stays in use, and then add what the old one has got meanwhile."""
        path = self.path
        self._written_during_rewrite = []
        try:
            file.flush()
            await _sync_in_thread(file.fileno())
            file.writelines(self._written_during_rewrite)
        finally:
            self._written_during_rewrite = None

        if self._is_closed or self.path != path:
            raise _RewriteOutdatedError

    @contextlib.contextmanager
    def _replace_file(self, sync: Sync) -> Iterator[BinaryIO]:
        """Yield a new file with the state and the messages, which is the journal's file after the block."""
        if not self.path.parent.is_dir():
            make_folder(self.path.parent)
        with open_replacement(self.path, sync, mode=0o600, temporary=self.path.with_suffix(".tmp")) as file:
            file.write(encode_state(self.state))
            file.writelines(self.records)
            self._written_state = self.state
            yield file

        self._close_file()
        self._descriptor = os.open(self.path, os.O_WRONLY)
        self.error = ""
        self._file_bytes = os.fstat(self._descriptor).st_size
        self._preallocated_end = 0
        self._is_name_synced = False

    def has_unsynced(self, up_to_number: int) -> bool:
        """Return True if a power cut could lose one of the messages up to this number."""
        return bool(self.records) and max(get_number(self.records[0]), self._synced_number + 1) <= up_to_number

    async def sync(self) -> None:
        """Make the messages durable. A thread waits for the disk, so that clients are served meanwhile."""
        self.write()
        if self._descriptor is None:
            return

        number = self.last_number
        if self._preallocates and self._file_bytes >= self._preallocated_end:
            self._preallocate(self._descriptor)
        try:
            await _sync_in_thread(self._descriptor)
            if not self._is_name_synced:
                self._is_name_synced = True
                await asyncio.get_running_loop().run_in_executor(_SYNC_THREADS, _sync_name, self.path)
        except OSError as error:
            self._fail(error)
            return
        self._synced_number = number

    def _preallocate(self, descriptor: int) -> None:
        if not self._preallocated_end:
            self._keep_until_s = time.monotonic() + _KEEP_PREALLOCATED_S

        size = self._expected_bytes
        self._expected_bytes = _PREALLOCATE_BYTES
        with contextlib.suppress(OSError):  # Without this space, the file grows with each message instead.
            written = os.pwrite(descriptor, _FILLER * size, self._file_bytes)
            self._preallocated_end = self._file_bytes + written

    def rename(self, path: Path) -> None:
        try:
            self.path.rename(path)
        except OSError as error:
            self._fail(error)
        self.path = path
        self._is_name_synced = False

    async def finish(self) -> None:
        """Compact, sync and close the file, for an orderly stop."""
        self._preallocates = False
        self._keep_until_s = 0.0
        await self.compact()
        await self.sync()
        self.close()

    def close(self) -> None:
        self._is_closed = True
        self._close_file()

    def _close_file(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def _sync_name(path: Path) -> None:
    sync_folder(path.parent)
    sync_folder(path.parent.parent)  # Another process may have created the journals' folder without a sync.


async def _sync_in_thread(descriptor: int) -> None:
    await asyncio.get_running_loop().run_in_executor(_SYNC_THREADS, _sync_and_close, os.dup(descriptor))


def _sync_and_close(descriptor: int) -> None:
    try:
        sync_file_data(descriptor)
    finally:
        os.close(descriptor)
