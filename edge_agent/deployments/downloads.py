"""Download files from the controller in chunks, without delaying the rows that share the connection.

One request is open at a time. Its length starts at LENGTH_MIN, doubles while replies are about as fast as the fastest
so far, and halves when they are slower or lost. A chunk therefore occupies a slow link for about half a second.

Guarantees: a file gets its final name only when it is complete, synced and matches its digest. After a crash or a power
cut, a download loses at most SYNC_BYTES.

Limits: requests are repeated without limit, at most TIMEOUT_MAX_S apart.
"""

from __future__ import annotations

import hashlib
import os
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

from edgewater.errors import RetryError
from edgewater.limits import KIB
from edgewater.protocol.deployments import CHUNK_BYTES_MAX, Chunk, ChunkRefusal, ChunkRequest
from edgewater.protocol.releases import Blob
from edgewater.system.clock import Clock
from edgewater.system.files.durable_folders import sync_folder

LENGTH_MIN = 4 * KIB
SYNC_BYTES = 256 * KIB
TIMEOUT_FIRST_S = 10.0
"""At 12 kbit/s, the first chunk takes 3 s, and its request waits for several more behind rows."""
TIMEOUT_MIN_S = 2.0
TIMEOUT_MAX_S = 30.0
RECENT_REPLIES = 16
"""The slowest of this many replies sets the timeout, because only some requests wait behind rows."""
PARTIAL_SUFFIX = ".part"
_GROW_BELOW_S = 0.25
_SHRINK_ABOVE_S = 0.5


class DownloadInterruptedError(RetryError):
    """`Downloader.interrupt()` was called. The download can be resumed at once."""


class ChunkPacer:
    """Chooses the length and the timeout of the next request from the time that earlier replies took."""

    def __init__(self) -> None:
        self.length = LENGTH_MIN
        self.timeout_s = TIMEOUT_FIRST_S
        self._fastest_s = float("inf")
        self._recent_elapsed_s: deque[float] = deque(maxlen=RECENT_REPLIES)
        self._was_repeated = False

    def record_reply(self, elapsed_s: float, size: int) -> None:
        """Record that a chunk of `size` bytes arrived after `elapsed_s`."""
        self._fastest_s = min(self._fastest_s, elapsed_s)
        # The time of a repeated request includes its timeouts, so remembering it would lengthen them at each loss.
        if not self._was_repeated:
            self._recent_elapsed_s.append(elapsed_s)
        self._was_repeated = False
        slowest_s = max([elapsed_s, *self._recent_elapsed_s])
        # A small file arrives quickly on any link, so it must not shorten the wait for a full chunk.
        shortest_s = TIMEOUT_MIN_S if size >= LENGTH_MIN else min(self.timeout_s, TIMEOUT_FIRST_S)
        self.timeout_s = min(max(shortest_s, 4 * slowest_s), TIMEOUT_MAX_S)
        delay_s = elapsed_s - self._fastest_s
        if delay_s > _SHRINK_ABOVE_S:
            self.length = max(LENGTH_MIN, self.length // 2)
        # A file's last chunk is short, so its speed says nothing about longer ones.
        elif delay_s <= _GROW_BELOW_S and size >= self.length:
            self.length = min(CHUNK_BYTES_MAX, self.length * 2)

    def record_timeout(self) -> None:
        """Record that no reply came. The broker may also have dropped it for its size."""
        self._was_repeated = True
        self.length = max(LENGTH_MIN, self.length // 2)
        self.timeout_s = min(TIMEOUT_MAX_S, self.timeout_s * 2)


def has_content(path: Path, blob: Blob) -> bool:
    """Return True if the file can be read and has the size and digest of `blob`."""
    try:
        with path.open("rb") as file:
            if os.fstat(file.fileno()).st_size != blob.size:
                return False
            return hashlib.file_digest(file, "sha256").hexdigest() == blob.digest
    except OSError:
        return False


class Downloader:
    """Downloads one file at a time. `download()` blocks; any other thread may call the other methods."""

    def __init__(self, send: Callable[[ChunkRequest], None], clock: Clock) -> None:
        self._send = send
        self._clock = clock
        self._pacer = ChunkPacer()
        self._changed = threading.Condition()
        self._request: ChunkRequest | None = None
        self._reply: Chunk | ChunkRefusal | None = None
        self._interrupted = self._reconnected = False

    def on_reply(self, reply: Chunk | ChunkRefusal) -> None:
        """Accept the reply to the open request. Late and repeated replies are dropped."""
        with self._changed:
            request = self._request
            if request is None or reply.digest != request.digest:
                return
            if isinstance(reply, ChunkRefusal) or reply.offset == request.offset:
                self._reply = reply
                self._changed.notify()

    def on_connected(self) -> None:
        """Repeat the open request now, because its reply was lost with the old connection. Measure the link anew."""
        with self._changed:
            self._reconnected = True
            self._pacer = ChunkPacer()
            self._changed.notify()

    def interrupt(self, interrupted: bool = True) -> None:
        """Make downloads raise DownloadInterruptedError, until this is called with False."""
        with self._changed:
            self._interrupted = interrupted
            self._changed.notify()

    def download(self, blob: Blob, path: Path, on_progress: Callable[[int], None]) -> None:
        """Download `blob` to `path`, resuming an earlier attempt. `on_progress` receives the bytes so far.

        Raises:
            RetryError: The controller refuses the file, the content is wrong, or the download was interrupted.
            OSError: The file cannot be written.
        """
        partial = path.with_name(path.name + PARTIAL_SUFFIX)
        with partial.open("ab") as file:
            # A file grows beyond a multiple of SYNC_BYTES only after that much was synced. The rest may be torn.
            offset = max(0, min(file.tell(), blob.size) - 1) // SYNC_BYTES * SYNC_BYTES
            file.truncate(offset)
            while offset < blob.size:
                on_progress(offset)
                offset = _append(file, offset, self._fetch_chunk(blob, offset)[: blob.size - offset])
            _sync(file)
        if not has_content(partial, blob):
            partial.unlink()
            raise RetryError(f"the file {blob.digest[:16]} arrived with the wrong digest; it is downloaded again")
        partial.replace(path)
        sync_folder(path.parent)

    def _fetch_chunk(self, blob: Blob, offset: int) -> bytes:
        # Time a chunk from its first request. A slow reply would otherwise pass for a fast one to the repeated request.
        sent_at_s = self._clock.monotonic_s()
        while True:
            reply = self._exchange(ChunkRequest(blob.digest, offset, min(self._pacer.length, blob.size - offset)))
            if isinstance(reply, Chunk):
                self._pacer.record_reply(self._clock.monotonic_s() - sent_at_s, len(reply.data))
                return reply.data
            if reply is None:
                self._pacer.record_timeout()
            elif reply.reason:
                raise RetryError(f"the controller does not send the file {blob.digest[:16]}: {reply.reason}")
            else:
                with self._changed:
                    self._changed.wait_for(lambda: self._interrupted, min(reply.retry_after_s, TIMEOUT_MAX_S))
                sent_at_s = self._clock.monotonic_s()

    def _exchange(self, request: ChunkRequest) -> Chunk | ChunkRefusal | None:
        """Send a request and return its reply, or None if it must be repeated."""
        with self._changed:
            if self._interrupted:
                raise DownloadInterruptedError("the download was interrupted")
            self._request = request
            self._reply = None
            self._reconnected = False
        self._send(request)
        with self._changed:
            self._changed.wait_for(lambda: self._reply or self._interrupted or self._reconnected, self._pacer.timeout_s)
            reply = self._reply
            self._request = None
            self._reply = None
        return reply


def _append(file: BinaryIO, offset: int, data: bytes) -> int:
    """Append `data`, with a sync at each multiple of SYNC_BYTES, and return the new offset."""
    room = SYNC_BYTES - offset % SYNC_BYTES
    file.write(data[:room])
    if len(data) >= room:
        _sync(file)
        file.write(data[room:])
    return offset + len(data)


def _sync(file: BinaryIO) -> None:
    file.flush()
    os.fsync(file.fileno())
