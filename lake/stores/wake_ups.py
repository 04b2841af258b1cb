"""Wake the readers of a lake's folder when a writer on their machine has changed the tables that they read.

A listening process binds one of LISTENERS_MAX abstract Unix sockets, whose names come from the folder's device and
inode. So every path to the folder gives the same names, a copy has others, and nothing is stored in the lake. A writer
sends one datagram to each name, with a checksum of each changed table's name.

Guarantees: a writer never waits and never fails, whether a listener is absent, dead or suspended. A wake-up is only a
hint, so readers must poll too. Any local user can send one, which costs a reader at most a look at the lake.

Limits: only Linux has such sockets, and they do not reach another network namespace, such as another container. An
object store has `polling.py` instead.
"""

import contextlib
import logging
import os
import queue
import socket
import struct
import sys
import threading
import time
import weakref
import zlib
from collections.abc import Collection, Iterable
from itertools import islice
from typing import Self

from edgewater.system.processes.background_threads import start_thread_without_signals

from .storage import Storage

_log = logging.getLogger("edgewater.lake")

LISTENERS_MAX = 8
_TABLES_MAX = 1024
_CHECKSUM = struct.Struct("<I")
_DATAGRAMS_PER_S_MAX = 200
"""Writers send far fewer. The limit keeps a flood from taking the interpreter from the listener's other threads."""


def _list_addresses(storage: Storage) -> list[str]:
    """Return no address if the lake or the system has none. Raise OSError if the folder is gone."""
    if sys.platform != "linux" or storage.options() is not None:
        return []
    folder = os.stat(storage.location(""))
    return [f"\0edgewater-lake-{folder.st_dev:x}-{folder.st_ino:x}-{number}" for number in range(LISTENERS_MAX)]


def _hash_table(table: str) -> int:
    return zlib.crc32(table.encode(errors="replace"))


def wake_readers(storage: Storage, tables: Collection[str]) -> None:
    """Tell the listeners on this machine that a snapshot now shows a change of `tables`."""
    try:
        if not tables or not (addresses := _list_addresses(storage)):
            return
        datagram = b"".join(_CHECKSUM.pack(_hash_table(table)) for table in islice(tables, _TABLES_MAX))

        # Unread datagrams count against their sender's buffer. With a lasting socket, one suspended listener would
        # fill it, and the others would get nothing.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            for address in addresses:
                with contextlib.suppress(ConnectionRefusedError, BlockingIOError):
                    sender.sendto(datagram, address)
    except OSError as error:
        _log.debug("readers will find this change by polling: %s", error)


class Waiter:
    """The sleep of one reader. A wake-up that arrives while the reader works ends its next wait."""

    def __init__(self) -> None:
        self._checksums: frozenset[int] = frozenset()
        self._wake_ups = queue.SimpleQueue[None]()  # Unlike an Event, this is safe in a signal handler.

    def watch(self, tables: Iterable[str]) -> None:
        """Wake for changes of these tables from now on."""
        self._checksums = frozenset(map(_hash_table, tables))

    def wake_if_watching(self, checksums: Iterable[int]) -> None:
        if not self._checksums.isdisjoint(checksums):
            self.wake()

    def wake(self) -> None:
        """End the current or the next wait. Any thread or signal handler may call this."""
        if self._wake_ups.empty():
            self._wake_ups.put(None)

    def wait(self, timeout_s: float) -> bool:
        """Return True at a wake-up, or False after `timeout_s`."""
        try:
            self._wake_ups.get(timeout=max(0.0, timeout_s))
        except queue.Empty:
            return False
        return True

    def clear(self) -> None:
        """Forget an earlier wake-up. Call this before reading the lake, never after."""
        self.wait(0.0)


class WakeUpListener:
    """A thread that passes the writers' wake-ups to the waiters of this process."""

    def __init__(self, storage: Storage) -> None:
        self._waiters = weakref.WeakSet[Waiter]()
        self._lock = threading.Lock()
        self._closing = threading.Event()
        self._socket = _bind_free_address(storage)
        self._thread = None if self._socket is None else start_thread_without_signals(self._run, "lake wake-ups")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def is_listening(self) -> bool:
        """Whether writers in this network namespace can reach this process."""
        return self._thread is not None and self._thread.is_alive()

    def add(self, waiter: Waiter) -> None:
        """Wake `waiter` for as long as it exists."""
        with self._lock:
            self._waiters.add(waiter)

    def close(self) -> None:
        if self._socket is None or self._thread is None or self._closing.is_set():
            return
        self._closing.set()
        self._socket.shutdown(socket.SHUT_RD)  # This ends the thread's wait.
        self._thread.join()
        self._socket.close()

    def _run(self) -> None:
        assert self._socket is not None, "the thread starts only with a socket"
        while not self._closing.is_set():
            window_ends_s = time.monotonic() + 1.0
            for _ in range(_DATAGRAMS_PER_S_MAX):
                self._wake_waiters(self._socket.recv(_TABLES_MAX * _CHECKSUM.size))
                if self._closing.is_set():
                    return
            self._closing.wait(window_ends_s - time.monotonic())

    def _wake_waiters(self, datagram: bytes) -> None:
        if len(datagram) % _CHECKSUM.size:
            return  # No writer has sent this.

        checksums = [checksum for (checksum,) in _CHECKSUM.iter_unpack(datagram)]
        with self._lock:
            for waiter in self._waiters:
                waiter.wake_if_watching(checksums)


def _bind_free_address(storage: Storage) -> socket.socket | None:
    reason: object = "only a folder on Linux has wake-ups"
    try:
        for address in _list_addresses(storage):
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            listener.settimeout(None)  # A job's file may have set a default timeout.
            try:
                listener.bind(address)
            except OSError as error:
                listener.close()
                reason = error
            else:
                return listener
    except OSError as error:
        reason = error
    _log.debug("this process finds changes of the lake only by polling: %s", reason)
    return None
