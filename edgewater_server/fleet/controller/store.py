"""Store the controller's state in a folder of mode 0700. See `docs/internals/controller.md`.

    controller.sqlite   revisions with their configuration, secrets and rollouts; the last report of each device
    files/              manifests and files, by SHA-256
    restored            an empty file, from `edgewater restore` until the controller's next start

Guarantees: each change is one synced transaction, and its files are stored before it. `edgewater backup` copies the
database before the files, so a copy never refers to a file that it lacks. Only one controller can use the folder.
"""

import os
import secrets
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import msgspec

from edgewater.errors import RetryError, StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.system.files.file_locks import try_lock

from .devices import StoredDevice
from .files import FileStore
from .revisions import Revision

DATABASE = "controller.sqlite"
_RESTORED = "restored"
_VERSION = 1
_SCHEMA = """
CREATE TABLE settings (name TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE revisions (deployment TEXT, number INTEGER, revision TEXT, PRIMARY KEY (deployment, number));
CREATE TABLE devices (name TEXT PRIMARY KEY, device TEXT);
"""


def mark_restored(directory: Path) -> None:
    """Tell the next controller that this folder comes from a backup. Raise OSError on failure."""
    (directory / _RESTORED).touch()
    sync_folder(directory)


class Store:
    """The state in `directory`, which is created if needed. `key` is a random value that never leaves the store."""

    def __init__(self, directory: Path) -> None:
        """Raise StopError if the folder is in use, damaged or of a newer format."""
        self._path = directory / DATABASE
        with ExitStack() as exits:
            try:
                _lock_folder(directory, exits)
                # Create the file with mode 0600 before SQLite opens it. Its journal inherits that mode.
                os.close(os.open(self._path, os.O_CREAT | os.O_WRONLY, 0o600))
                self._connection = sqlite3.connect(self._path, timeout=10.0)
                exits.callback(self._connection.close)
                self._prepare()
                self._record_restore(directory)
                self.files = FileStore(directory / "files")
            except (OSError, sqlite3.Error) as error:
                raise _unusable_error(directory, error) from None
            self._exits = exits.pop_all()

    def _prepare(self) -> None:
        execute = self._connection.execute
        execute("PRAGMA synchronous = EXTRA")
        execute("PRAGMA secure_delete = ON")
        if execute("PRAGMA user_version").fetchone() == (0,):
            insert_key = f"INSERT INTO settings VALUES ('key', x'{secrets.token_hex(32)}');"  # noqa: S608 - hexadecimal
            self._connection.executescript(f"BEGIN; {_SCHEMA} {insert_key} PRAGMA user_version = {_VERSION}; COMMIT;")
        (version,) = execute("PRAGMA user_version").fetchone()
        if version != _VERSION:
            raise StopError(f"{self._path} has version {version}, this release knows {_VERSION}; upgrade Edgewater")
        self.key: bytes = execute("SELECT value FROM settings WHERE name = 'key'").fetchone()[0]

    def _record_restore(self, directory: Path) -> None:
        if not (directory / _RESTORED).exists():
            return
        with self._connection as connection:
            newest = dict(connection.execute("SELECT deployment, max(number) FROM revisions GROUP BY deployment"))
            connection.execute("INSERT OR REPLACE INTO settings VALUES ('restored_at', ?)", [_to_json(newest)])
            connection.execute("UPDATE devices SET device = json_set(device, '$.is_from_backup', json('true'))")
        (directory / _RESTORED).unlink()
        sync_folder(directory)

    def load_restored_at(self) -> dict[str, int] | None:
        """Return the newest revision of each deployment at the last restore, or None if there was none."""
        with self._reading():
            row = self._connection.execute("SELECT value FROM settings WHERE name = 'restored_at'").fetchone()
            return None if row is None else msgspec.json.decode(row[0], type=dict[str, int])

    def close(self) -> None:
        self._exits.close()

    def load_revisions(self) -> list[Revision]:
        """Return the revisions of all deployments. Raise StopError if they are damaged."""
        with self._reading():
            rows = self._connection.execute("SELECT revision FROM revisions")
            return [msgspec.json.decode(text, type=prepare_type(Revision)) for (text,) in rows]

    def load_devices(self) -> list[StoredDevice]:
        """Return all devices that have reported. Raise StopError if they are damaged."""
        with self._reading():
            rows = self._connection.execute("SELECT device FROM devices")
            return [msgspec.json.decode(text, type=prepare_type(StoredDevice)) for (text,) in rows]

    def save_revisions(self, revisions: Iterable[Revision]) -> None:
        """Add or replace revisions. Raise RetryError, having changed nothing, if the store cannot be written."""
        rows = [(revision.deployment, revision.number, _to_json(revision)) for revision in revisions]
        with self._transaction():
            self._connection.executemany("INSERT OR REPLACE INTO revisions VALUES (?, ?, ?)", rows)

    def save_devices(self, devices: Iterable[StoredDevice], forgotten: Iterable[str]) -> None:
        """Add, replace and delete devices. Raise RetryError if the store cannot be written."""
        rows = [(device.name, _to_json(device)) for device in devices]
        with self._transaction():
            self._connection.executemany("DELETE FROM devices WHERE name = ?", [(name,) for name in forgotten])
            self._connection.executemany("INSERT OR REPLACE INTO devices VALUES (?, ?)", rows)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, *DECODE_ERRORS) as error:
            raise _unusable_error(self._path.parent, error) from None

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        try:
            with self._connection:
                yield
        except sqlite3.Error as error:
            raise RetryError(f"{self._path} cannot be written: {error}; check the controller's disk") from None


def _to_json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _unusable_error(directory: Path, error: Exception) -> StopError:
    return StopError(
        f"the controller's folder {directory} cannot be used: {error}; if it is damaged, restore it from a backup, or "
        "move it away and deploy again (devices keep what they run)"
    )


def _lock_folder(directory: Path, exits: ExitStack) -> None:
    make_folder(directory)
    directory.chmod(0o700)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    exits.callback(os.close, descriptor)
    if not try_lock(descriptor):
        raise StopError(f"another controller uses {directory}; run only one for a fleet")
