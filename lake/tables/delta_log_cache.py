"""Copy a published version of a Delta log from an object store to a temporary folder, fetching each file only once.

deltalake reads every file since the last checkpoint two or three times whenever it opens a table. The files of
published versions never change, so they are kept in memory, and deltalake opens the copy instead.

Guarantees: a file is fetched only from the newest checkpoint on. Earlier files get deleted, and a leader that was
paused may then create one of them again with other content.

Limits: the cache of a storage holds one checkpoint and at most `VERSIONS_MAX` later files for each table, and about
`CACHE_BYTES_MAX` in all.
"""

import json
import logging
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from weakref import WeakKeyDictionary

from edgewater.limits import MIB
from lake.stores.storage import Storage

_log = logging.getLogger("edgewater.lake")

COMMITS_BETWEEN_CHECKPOINTS_REMOTE = 10
"""The interval in an object store, where a new reader needs a request for each log file since the last checkpoint."""
HINT = "_last_checkpoint"
VERSIONS_MAX = 40
CACHE_BYTES_MAX = 32 * MIB


@dataclass(slots=True)
class _CachedLog:
    """Files of one Delta log by name. `base` is the version of the checkpoint among them, or -1."""

    base: int = -1
    files: dict[str, bytes] = field(default_factory=dict)


_caches: WeakKeyDictionary[Storage, dict[str, _CachedLog]] = WeakKeyDictionary()
_lock = threading.Lock()


def checkpoint_name(version: int) -> str:
    return f"{version:020d}.checkpoint.parquet"


def read_checkpoint_hint(storage: Storage, folder: str) -> int | None:
    """Return the version of the newest checkpoint of the table in `folder`, or None if none is known."""
    content = storage.read(f"{folder}/_delta_log/{HINT}")
    try:
        return int(json.loads(content)["version"]) if content else None
    except ValueError, KeyError, TypeError:
        return None  # A power loss truncated it. Delta readers ignore it, and the next checkpoint replaces it.


def remember_file(storage: Storage, folder: str, version: int, content: bytes) -> None:
    """Spare the request for the file of a version that this process has just created."""
    with _lock:
        cached = _caches.get(storage, {}).get(folder)
        if cached is not None and version <= cached.base + VERSIONS_MAX:
            cached.files = cached.files | {f"{version:020d}.json": content}


@contextmanager
def copy_delta_log(storage: Storage, folder: str, version: int) -> Iterator[str | None]:
    """Provide a local table folder whose Delta log ends at the published `version` of the table in `folder`.

    Provide None for a lake in a directory, if the version is not among the recent ones, and if the temporary folder is
    full or missing. Raise RetryError or StopError if the store fails.
    """
    files = None if storage.options() is None else _fetch_files(storage, folder, version)
    if files is None:
        yield None
        return
    with ExitStack() as stack:
        try:
            log = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-delta-")), "_delta_log")
            log.mkdir()
            for name, content in files.items():
                (log / name).write_bytes(content)
        except OSError as error:
            _log.debug("the Delta log of %s is read from the store, with more requests: %s", folder, error)
            yield None
        else:
            yield str(log.parent)


def _fetch_files(storage: Storage, folder: str, version: int) -> Mapping[str, bytes] | None:
    with _lock:
        cached = _caches.get(storage, {}).get(folder)
    base, known = (-1, {}) if cached is None else (cached.base, cached.files)
    may_be_superseded = version >= base + COMMITS_BETWEEN_CHECKPOINTS_REMOTE
    needs_files = not known.keys() >= {*_list_names(base, min(version, base + VERSIONS_MAX))}
    if cached is None or version > base + VERSIONS_MAX or (may_be_superseded and needs_files):
        hint = read_checkpoint_hint(storage, folder)
        base = -1 if hint is None else hint
    if not base <= version <= base + VERSIONS_MAX:
        return None
    files = {}
    for name in _list_names(base, version):
        if (content := known.get(name) or storage.read(f"{folder}/_delta_log/{name}")) is None:
            with _lock:
                _caches.get(storage, {}).pop(folder, None)  # The base may have expired; the next call chooses anew.
            return None
        files[name] = content
    later = {name: content for name, content in known.items() if int(name[:20]) > version}
    _store(storage, folder, _CachedLog(base, files | later))
    return files


def _list_names(base: int, version: int) -> list[str]:
    """Return the files that make up `version`. deltalake also expects the commit of the checkpoint's own version."""
    commits = [f"{number:020d}.json" for number in range(max(base, 0), version + 1)]
    return commits if base < 0 else [checkpoint_name(base), *commits]


def _store(storage: Storage, folder: str, cached: _CachedLog) -> None:
    with _lock:
        tables = _caches.setdefault(storage, {})
        tables.pop(folder, None)
        tables[folder] = cached
        while sum(len(content) for table in tables.values() for content in table.files.values()) > CACHE_BYTES_MAX:
            del tables[next(iter(tables))]
