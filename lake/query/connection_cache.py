"""DuckDB with a snapshot's tables as views, kept for the next query over the same: to make it takes longer than most
queries.

One query at a time has it, on a connection of its own; its temporary folder goes with the query. It is kept after a
query that was answered to its end, had no need of temporary files, and could leave nothing behind in DuckDB.

What Edgewater itself asks, for its pages and of conditions, has one DuckDB for all questions alike: `own_cursor`.

**Bounds**: the last `KEPT_MAX` of a process, each with idle threads, some 20 MB and no open file. They are closed
before a fork, whose child would wait for threads that it has not.
"""

from __future__ import annotations

import atexit
import os
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import Any

from lake.query.spill import is_unused, spill_folder

__all__ = ["KEPT_MAX", "Database", "close_kept", "database", "leaves_nothing", "own_cursor"]

KEPT_MAX = 4

_LEAVING = re.compile(r"resource|logs|query|serialized|u&", re.IGNORECASE)
"""In the names of DuckDB's functions that register something or empty its log, and of those that run text."""


@dataclass(slots=True)
class Database:
    """A DuckDB while a query has it. `is_new`: its views are to be made. `is_over`: the next query may have it."""

    connection: Any
    spill: Path
    is_new: bool
    is_over: bool = False


@dataclass(frozen=True, slots=True)
class _Kept:
    key: object
    connection: Any
    spill: Path


_kept: list[_Kept] = []
_own: dict[str, Any] = {}
"""By what it may do; each ends when neither this nor a question has it."""
_lock = Lock()


def leaves_nothing(sql: str) -> bool:
    """Whether the SELECT cannot change what a later one is told by DuckDB."""
    return _LEAVING.search(sql) is None


@contextmanager
def database(key: object, connect: Callable[[], Any]) -> Iterator[Database]:
    """The DuckDB that an earlier query with an equal `key` has left, or a new one by `connect` (None: always)."""
    with ExitStack() as folder:
        held = None if key is None else _taken(key)
        if held is not None:
            try:
                folder.enter_context(spill_folder(held.spill))
            except OSError:  # the place is gone, or somebody else's
                held.connection.close()
                held = None
        is_new = held is None
        if held is None:
            spill = folder.enter_context(spill_folder())
            held = _Kept(key, connect(), spill)
        # What a query sets for its connection, like the seed of random(), goes with that.
        used = Database(held.connection if is_new else held.connection.cursor(), held.spill, is_new)
        try:
            yield used
        except BaseException:
            used.is_over = False
            raise
        finally:
            if not is_new:
                used.connection.close()
            if key is not None and used.is_over and is_unused(held.spill):
                _keep(held)
            else:
                held.connection.close()


def _taken(key: object) -> _Kept | None:
    with _lock:
        found = next((each for each in reversed(_kept) if each.key == key), None)
        if found is not None:
            _kept.remove(found)
        return found


def _keep(held: _Kept) -> None:
    with _lock:
        _kept.append(held)
        oldest = _kept.pop(0) if len(_kept) > KEPT_MAX else None
    if oldest is not None:
        oldest.connection.close()


@contextmanager
def own_cursor(name: str, connect: Callable[[], Any]) -> Iterator[Any]:
    """A connection to the DuckDB `name` that Edgewater's own questions share, made by `connect` for the first."""
    with _lock:
        if name not in _own:
            _own[name] = connect()
        cursor = _own[name].cursor()
    try:
        yield cursor
    finally:
        cursor.close()


def close_kept() -> None:
    """Close those that no query has."""
    with _lock:
        _close()


def _close() -> None:
    _own.clear()
    while _kept:
        _kept.pop().connection.close()


def _before_fork() -> None:
    """Held until the fork is done, so that none is kept meanwhile."""
    _lock.acquire()
    _close()


atexit.register(close_kept)
os.register_at_fork(before=_before_fork, after_in_parent=_lock.release, after_in_child=_lock.release)
