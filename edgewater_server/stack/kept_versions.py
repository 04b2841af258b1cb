"""Keep the last good versions of the user's files between runs of `up`, for `up --unattended` and for backups.

Guarantees: all versions are in one file, which is replaced atomically, synced, and readable only by its owner. A file
that is damaged or has a newer format counts as missing. See docs/internals/last-good.md for the format.
"""

import hashlib
import logging
import os
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.scripts.includes import LocalModules
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import sync_folder

from .watched_files import Program, Version

KEPT_FILE = Path("run/last-good/versions")
STAND_IN_FOLDER = Path("run/last-good/up")
"""Has the copy of the settings that `up` itself reads while they stand in for a broken file."""
SETTINGS = "settings"
"""The kind of the settings file, beside "function" and "job"."""
_MAGIC = b"EWGOOD1\n"
_CHECKSUM_BYTES = 32

_log = logging.getLogger("edgewater.up")


class _Modules(msgspec.Struct, frozen=True):
    folder: bytes
    sources: dict[str, bytes | None]
    required_imports: tuple[str, ...]


class _Entry(msgspec.Struct, frozen=True):
    """Paths are bytes, because they need not be valid UTF-8. The keys are relative to the folder of `path`."""

    kind: str
    path: bytes
    files: dict[bytes, bytes | None]
    modules: dict[bytes, _Modules]
    data_files: tuple[bytes, ...] | None = None
    """The absolute paths of the files that a job has loaded, or None if they are not known."""


class KeptVersions:
    """The versions that are kept in a data folder. Only the holder of the folder's lock may change them."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / KEPT_FILE
        self._entries = _read_entries(self._file)

    def get(self, program: Program) -> Version | None:
        entry = self._find(program)
        return None if entry is None else _decode_version(entry, program.path.parent)

    def list_versions(self) -> dict[Program, Version]:
        """Return all versions. The programs have absolute paths."""
        versions = {}
        for entry in self._entries:
            path = Path(os.fsdecode(entry.path))
            versions[Program(entry.kind, path)] = _decode_version(entry, path.parent)
        return versions

    def get_data_files(self, program: Program) -> list[Path] | None:
        """Return the data files that a job had when it last loaded, or None if they are not known."""
        entry = self._find(program)
        if entry is None or entry.data_files is None:
            return None
        return [Path(os.fsdecode(path)) for path in entry.data_files]

    def replace(
        self,
        versions: Mapping[Program, Version | None],
        data_files: Mapping[Program, Sequence[Path] | None] | None = None,
    ) -> None:
        """Keep only these files. For None, the version or list that is already kept stays. Raise OSError on failure."""
        entries = []
        for program, version in versions.items():
            entry = self._find(program) if version is None else _encode_version(program, version)
            if entry is None:
                continue

            paths = (data_files or {}).get(program)
            if paths is None:
                paths = self.get_data_files(program)
            if paths is not None:
                entry = msgspec.structs.replace(entry, data_files=tuple(map(os.fsencode, paths)))
            entries.append(entry)
        self._write(entries)

    def forget_settings(self) -> None:
        self._write([entry for entry in self._entries if entry.kind != SETTINGS])

    def _find(self, program: Program) -> _Entry | None:
        path = os.fsencode(os.path.abspath(program.path))
        return next((entry for entry in self._entries if (entry.kind, entry.path) == (program.kind, path)), None)

    def _write(self, entries: list[_Entry]) -> None:
        if entries == self._entries:
            return

        folder = self._file.parent
        folder.mkdir(mode=0o700, exist_ok=True)
        sync_folder(folder.parent)
        sync_folder(folder.parent.parent)

        body = msgspec.msgpack.encode(entries)
        with open_replacement(self._file, Sync.FILE_AND_FOLDER, mode=0o600) as file:
            file.write(_MAGIC + hashlib.sha256(body).digest() + body)
        self._entries = entries


def _read_entries(file: Path) -> list[_Entry]:
    try:
        content = file.read_bytes()
        body = content[len(_MAGIC) + _CHECKSUM_BYTES :]
        if content.startswith(_MAGIC + hashlib.sha256(body).digest()):
            return msgspec.msgpack.decode(body, type=prepare_type(list[_Entry]))
        reason = "it is damaged, or from a newer release"
    except FileNotFoundError, NotADirectoryError:
        return []
    except (OSError, *DECODE_ERRORS) as error:
        reason = str(error)
    _log.warning("the last good versions in %s are not used: %s", file, reason)
    return []


def _encode_version(program: Program, version: Version) -> _Entry:
    folder = program.path.parent

    def encode_path(path: Path) -> bytes:
        return os.fsencode(path.relative_to(folder) if path.is_relative_to(folder) else path)

    files = {encode_path(path): content for path, content in version.files.items()}
    modules = {
        encode_path(path): _Modules(os.fsencode(local.folder), local.sources, local.required_imports)
        for path, local in version.modules.items()
    }
    return _Entry(program.kind, os.fsencode(os.path.abspath(program.path)), files, modules)


def _decode_version(entry: _Entry, folder: Path) -> Version:
    files = {folder / os.fsdecode(name): content for name, content in entry.files.items()}
    modules = {
        folder / os.fsdecode(name): LocalModules(Path(os.fsdecode(local.folder)), local.sources, local.required_imports)
        for name, local in entry.modules.items()
    }
    return Version(files, modules)
