"""Notice damage to the files in `file_kinds.py`.

`edgewater up` records their checksums and modification times in `run/checksums` when it starts and when it stops. A
program that writes a file also changes its modification time, and a bad disk does not. So commands and editors
can change the files without knowing about the record. A power cut can undo the change of a database's time, so
SQLite's own traces of a write count as well.

A verdict of damage lasts until the file changes, so a file that the user has restored by hand is accepted. Writes to a
database while the stack runs do not count, because a service may write to a damaged one or create a new one.

Limits: if a program writes to a file after the damage and before the next check, only malformed content is noticed.
"""

import contextlib
import errno
import hashlib
import shlex
import time
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.errors import StopError
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_copies import compute_checksum

from .database_writes import has_unfinished_writes, read_change_counter
from .file_kinds import FILE_KINDS, FileKind, Response
from .set_aside import SetAsideFolder

MISSING = "is missing"
_CHANGED = "is damaged (it has changed, although nothing wrote to it)"
_MALFORMED = "is damaged (its content is malformed)"
_UNREADABLE = "is damaged (the disk cannot read it)"
_DIGEST_BYTES = 32
_COARSE_TIME_S = 2
_IN_USE = -1
"""Replaces the modification time of a damaged database while services may write to it."""
_COUNTER_PREFIX = "change counter of "
"""Counters have keys of their own in the record."""


class _Entry(NamedTuple):
    modified_ns: int = 0
    sha256: str = ""
    problem: str = ""
    """If there is one, `sha256` is that of the intact file."""


class DamagedFile(NamedTuple):
    path: Path
    kind: FileKind
    problem: str

    def __str__(self) -> str:
        return f"{self.path} {self.problem}"


class FileChecks:
    """The recorded checksums of the data folder `directory`, which the caller has locked."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = directory / "run" / "checksums"
        self._entries: dict[str, _Entry] = {}
        self._change_counters: dict[str, int] = {}
        with contextlib.suppress(OSError):  # Without the record, the checks start anew.
            content = self._file.read_bytes()
            digest, body = content[:_DIGEST_BYTES], content[_DIGEST_BYTES:]
            if hashlib.sha256(body).digest() == digest:  # A damaged record must not accuse intact files.
                self._load(body)

    def _load(self, body: bytes) -> None:
        for key, fields in msgspec.msgpack.decode(body).items():
            if key.startswith(_COUNTER_PREFIX):
                self._change_counters[key.removeprefix(_COUNTER_PREFIX)] = fields[0]
            else:
                self._entries[key] = _Entry(*fields)

    def find_damage(self, *, is_thorough: bool = False) -> list[DamagedFile]:
        """Return the damaged and missing files, and note the checksums of the others. A repair `is_thorough`."""
        damaged = []
        for kind in FILE_KINDS:
            if kind.response is Response.REISSUE and not (self._directory / "ca").is_dir():
                continue  # The certificates come from elsewhere.
            present = {str(path.relative_to(self._directory)) for path in self._directory.glob(kind.pattern)}
            recorded = {name for name in self._entries if fnmatchcase(name, kind.pattern)}
            for name in sorted(present | recorded):
                path = self._directory / name
                if not path.parent.is_dir():
                    self.forget(path)  # Moving a whole folder away is how users start afresh.
                    continue

                try:
                    problem = self._check(name, kind, reads_content=is_thorough or not kind.is_large)
                except (OSError, StopError) as error:
                    # A file that is locked or not permitted is not damaged, and the service that needs it says so.
                    is_bad_disk = isinstance(error, OSError) and error.errno == errno.EIO
                    if is_thorough and not is_bad_disk:
                        raise
                    problem = _UNREADABLE if is_bad_disk else ""
                if problem:
                    damaged.append(DamagedFile(path, kind, problem))
        return damaged

    def _check(self, name: str, kind: FileKind, *, reads_content: bool) -> str:
        """Return the file's problem, or ""."""
        path = self._directory / name
        if path.suffix == ".sqlite" and path.exists() and not path.stat().st_size:
            # SQLite takes this for a new database, which it is if a first start was interrupted.
            if name not in self._entries:
                return ""
            self._entries[name] = _Entry(problem=MISSING)
        else:
            if path.suffix == ".sqlite" and not kind.is_large:
                self._note_database_writes(name)
            self._entries[name] = _compare(path, kind, self._entries.get(name))

        problem = self._entries[name].problem
        if not problem and reads_content and not kind.is_well_formed(path):
            return _MALFORMED
        return problem

    def _note_database_writes(self, name: str) -> None:
        """Drop the checksum of an intact database if SQLite has written to it since."""
        path = self._directory / name
        was_written = has_unfinished_writes(path)
        if (counter := read_change_counter(path)) is not None:
            was_written |= counter > self._change_counters.get(name, counter)
            self._change_counters[name] = counter

        if was_written and name in self._entries and not self._entries[name].problem:
            self._entries[name] = _Entry()

    def note_start(self) -> None:
        """Keep the verdicts on databases, whatever the services write from now on."""
        for name, entry in self._entries.items():
            if entry.problem and name.endswith(".sqlite"):
                self._entries[name] = entry._replace(modified_ns=_IN_USE)

    def forget(self, path: Path) -> None:
        """Accept whatever is at `path` now."""
        self._entries.pop(str(path.relative_to(self._directory)), None)

    def save(self) -> None:
        counters = {_COUNTER_PREFIX + name: [counter] for name, counter in self._change_counters.items()}
        body = msgspec.msgpack.encode({**self._entries, **counters})
        self._file.parent.mkdir(exist_ok=True)
        with open_replacement(self._file, Sync.FILE, mode=0o600) as file:
            file.write(hashlib.sha256(body).digest() + body)


def _compare(path: Path, kind: FileKind, recorded: _Entry | None) -> _Entry:
    """Return the file's new entry."""
    if not path.exists():
        return _Entry(problem=MISSING)

    status = path.stat()
    sha256 = "" if kind.is_large else compute_checksum(path).sha256
    if recorded is not None and recorded.problem:
        is_intact_again = bool(sha256) and sha256 == recorded.sha256
        if recorded.modified_ns in (_IN_USE, status.st_mtime_ns) and not is_intact_again:
            return recorded._replace(modified_ns=status.st_mtime_ns)
    if kind.is_large:
        return _Entry()

    # Some file systems count whole seconds, so that another write could still get the same time.
    is_time_coarse = status.st_mtime.is_integer() and abs(time.time() - status.st_mtime) <= _COARSE_TIME_S
    if is_time_coarse or path.stat().st_mtime_ns != status.st_mtime_ns:
        return _Entry()
    if recorded is not None and recorded.modified_ns == status.st_mtime_ns and recorded.sha256 not in ("", sha256):
        return recorded._replace(problem=_CHANGED)
    return _Entry(status.st_mtime_ns, sha256)


def check_before_start(directory: Path, warn: Callable[[str], None]) -> list[str]:
    """Set aside the damaged files that a start creates again, and return a message for each other damaged file.

    Raise StopError if the stack must not start.
    """
    checks = FileChecks(directory)
    damaged_files = checks.find_damage()
    command = f"`edgewater repair --dir {shlex.quote(str(directory))}`"
    aside = SetAsideFolder(directory)
    problems = []
    for damaged in damaged_files:
        path, kind, problem = damaged
        if problem == MISSING and kind.may_be_deleted:
            checks.forget(path)
            warn(f"warning: {damaged}: {kind.loss}")
        elif kind.response is Response.STOP:
            raise StopError(f"{damaged}; run {command}")
        elif kind.response is Response.REPORT:
            problems.append(f"{damaged}; stop the server and run {command}")
        else:
            aside.move(path.parent if kind.response is Response.REISSUE else path)
            checks.forget(path)
            warn(f"warning: {damaged}: {kind.loss}")

    if damaged_files:
        checks.find_damage()  # This forgets the other files of the folders that were set aside.
    checks.note_start()
    _save_if_possible(checks, warn)
    return problems


def record_after_stop(directory: Path, warn: Callable[[str], None]) -> None:
    """Record the checksums of the files as the services have left them. The next start acts on any damage."""
    try:
        checks = FileChecks(directory)
        checks.find_damage()
    except OSError as error:
        warn(f"warning: the files in {directory} were not checked: {error}")
    else:
        _save_if_possible(checks, warn)


def _save_if_possible(checks: FileChecks, warn: Callable[[str], None]) -> None:
    try:
        checks.save()
    except OSError as error:
        warn(f"warning: the files' checksums were not recorded: {error}")
