"""Cache DuckDB instances for reuse, because setting one up takes longer than most queries.

An instance has views of the lake's tables as of the snapshot of its last query.

One query at a time borrows an instance, together with its temporary folder. The first query uses the instance's root
connection, and each later one gets a connection of its own. The instance is cached afterwards only if the query was
read to its end, needed no temporary files, and cannot have left state behind.

Edgewater's internal queries, for the console and for `where` conditions, use separate, shared instances through
`open_shared_cursor()`.

Limits: a process caches the last `CACHED_DATABASES_MAX` instances, not counting the shared ones. Each has idle threads,
about 20 MB of memory and no open file. Instances that no query is using are closed before a fork, because the child
would wait for threads that it does not have. No instance is used for a new query after `AGE_MAX_S`. A service
also closes those that it has not used for `IDLE_MAX_S` (see `start_closing_idle_databases()`).
"""

import atexit
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock, Thread
from time import monotonic, sleep
from typing import Any

from lake.query.deadline import defer_ctrl_c
from lake.stores.spill import is_unused, reserve_spill_path, share_spill_folder

CACHED_DATABASES_MAX = 4
AGE_MAX_S = 60.0
"""DuckDB keeps the footer of every file that an instance has read, 19 kB or more, even after the file is deleted. A
busy lake gets hundreds of new files a minute, so instances are replaced."""
IDLE_MAX_S = 20.0
"""An idle instance holds 5 MB, and whatever its queries have cached. A new one takes about 50 ms."""
_IDLE_CHECK_INTERVAL_S = 5.0

_STATEFUL_FUNCTION = re.compile(r"resource|logs|query|serialized|u&", re.IGNORECASE)
"""Matches parts of the names of DuckDB functions that register something, clear its log, or execute a string.

`u&` starts an identifier with Unicode escapes (`U&"..."`), which could spell such a name in disguise.
"""


@dataclass(slots=True)
class BorrowedDatabase:
    """A DuckDB instance that one query is using.

    `is_new` means that its views still have to be created. The query sets `is_reusable` when it has finished cleanly.
    `views` stays with the instance, and has what each view was created from, by name. So does `macros`, with the
    names of those that were created on demand.
    """

    connection: Any
    spill: Path
    is_new: bool
    views: dict[str, object]
    macros: set[str]
    is_reusable: bool = False


@dataclass(slots=True, eq=False)
class _CachedDatabase:
    key: object
    connection: Any
    spill: Path
    expires_at_s: float
    used_at_s: float = 0.0
    views: dict[str, object] = field(default_factory=dict)
    macros: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _SharedDatabase:
    connection: Any
    expires_at_s: float
    used_at_s: float = 0.0
    cursors: int = 0

    def is_idle_since(self, time_s: float) -> bool:
        return not self.cursors and self.used_at_s <= time_s


_cached_databases: list[_CachedDatabase] = []
_shared_databases: dict[str, _SharedDatabase] = {}
"""The instances for internal queries, by purpose.

Each is closed when neither this dict nor a query refers to it."""
_lock = Lock()


def is_stateless_query(sql: str) -> bool:
    """Return True if the SELECT cannot affect the results of later queries on the same instance.

    The check is a conservative substring search. A harmless query that mentions a table `logs` also returns False,
    which only means that its instance is not reused.
    """
    return _STATEFUL_FUNCTION.search(sql) is None


@contextmanager
def borrow_database(
    key: object, connect: Callable[[], Any], accepts: Callable[[object], bool] | None = None
) -> Iterator[BorrowedDatabase]:
    """Lend the cached instance with an equal `key`, or a new one from `connect`. A key of None disables caching.

    If `accepts` is given, it decides instead which keys will do.
    """
    _close_expired()
    with ExitStack() as folder:
        entry = None if key is None else _pop_cached(accepts or (lambda other: other == key))
        if entry is not None:
            try:
                folder.enter_context(reserve_spill_path(entry.spill))
            except OSError:  # The folder cannot be created, or belongs to someone else.
                entry.connection.close()
                entry = None

        is_new = entry is None
        if entry is None:
            with defer_ctrl_c():
                spill = folder.enter_context(reserve_spill_path())
                entry = _CachedDatabase(key, connect(), spill, monotonic() + AGE_MAX_S)

        # A new instance lends its root connection. A cached one lends a fresh connection, so that per-connection
        # settings of earlier queries, such as the seed of random(), do not apply.
        connection = entry.connection if is_new else entry.connection.cursor()
        borrowed = BorrowedDatabase(connection, entry.spill, is_new, entry.views, entry.macros)
        try:
            yield borrowed
        except BaseException:
            borrowed.is_reusable = False
            raise
        finally:
            if not is_new:
                borrowed.connection.close()
            if key is not None and borrowed.is_reusable and is_unused(entry.spill):
                _add_to_cache(entry)
            else:
                entry.connection.close()


def _close_expired() -> None:
    now_s = monotonic()
    with _lock:
        for name in [name for name, shared in _shared_databases.items() if shared.expires_at_s <= now_s]:
            del _shared_databases[name]
        expired = [entry for entry in _cached_databases if entry.expires_at_s <= now_s]
        _cached_databases[:] = [entry for entry in _cached_databases if entry.expires_at_s > now_s]

    for entry in expired:
        entry.connection.close()


def _pop_cached(accepts: Callable[[object], bool]) -> _CachedDatabase | None:
    with _lock:
        match = next((entry for entry in reversed(_cached_databases) if accepts(entry.key)), None)
        if match is not None:
            _cached_databases.remove(match)
        return match


def _add_to_cache(entry: _CachedDatabase) -> None:
    entry.used_at_s = monotonic()
    with _lock:
        _cached_databases.append(entry)
        oldest = _cached_databases.pop(0) if len(_cached_databases) > CACHED_DATABASES_MAX else None
    if oldest is not None:
        oldest.connection.close()


@contextmanager
def open_shared_cursor(name: str, connect: Callable[[], Any]) -> Iterator[Any]:
    """Open a connection to the shared instance `name`, which `connect` creates if there is none."""
    _close_expired()
    with _lock:
        if name not in _shared_databases:
            _shared_databases[name] = _SharedDatabase(connect(), monotonic() + AGE_MAX_S)
        shared = _shared_databases[name]
        cursor = shared.connection.cursor()
        shared.cursors += 1
    try:
        yield cursor
    finally:
        cursor.close()
        with _lock:
            shared.cursors -= 1
            shared.used_at_s = monotonic()


def start_closing_idle_databases() -> None:
    """Start a thread that calls `close_idle_databases()` for the rest of the process's life. Services call this.

    Their instances also share one temporary folder from then on.
    """
    share_spill_folder()

    def run() -> None:
        while True:
            sleep(_IDLE_CHECK_INTERVAL_S)
            close_idle_databases()

    Thread(target=run, name="idle databases", daemon=True).start()


def close_idle_databases() -> None:
    """Close the instances that no query has used for `IDLE_MAX_S`, and return freed memory to the operating system."""
    limit_s = monotonic() - IDLE_MAX_S
    # Holding the lock makes an exiting interpreter wait. It may crash if it exits while a thread is inside DuckDB.
    with _lock:
        names = [name for name, shared in _shared_databases.items() if shared.is_idle_since(limit_s)]
        entries = [entry for entry in _cached_databases if entry.used_at_s <= limit_s]
        for name in names:
            del _shared_databases[name]
        for entry in entries:
            _cached_databases.remove(entry)
            entry.connection.close()

        # DuckDB keeps all but its buffers on the C library's heap. The console may not have loaded pyarrow yet.
        if (get_pool := getattr(sys.modules.get("pyarrow"), "system_memory_pool", None)) is not None:
            get_pool().release_unused()


def close_cached_databases() -> None:
    """Close all instances that no query is using."""
    with _lock:
        _close_all_locked()


def _close_all_locked() -> None:
    _shared_databases.clear()
    while _cached_databases:
        _cached_databases.pop().connection.close()


def _before_fork() -> None:
    """Close the idle instances, and hold the lock until after the fork so that none is cached in the meantime."""
    _lock.acquire()
    _close_all_locked()


atexit.register(close_cached_databases)
if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(before=_before_fork, after_in_parent=_lock.release, after_in_child=_lock.release)
