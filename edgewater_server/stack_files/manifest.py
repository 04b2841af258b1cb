"""The manifest of a backup (`backup.json`), and the verification of a backup against it.

Version 2 lists every folder and file with its mode, and every file with its size and SHA-256. Version 1 lists nothing,
so such a backup is verified by reading its tables and databases.
"""

import hashlib
import json
import os
import sqlite3
import stat
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import msgspec

from edgewater.errors import StopError, quote_value
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.durable_copies import Checksum, check_database, compute_checksum
from lake.backup import find_damage
from lake.commits import open_commits
from lake.repair.newest_backup import MANIFEST

__all__ = [
    "FORMAT",
    "MANIFEST",
    "VERSION",
    "FileEntry",
    "Manifest",
    "VerifiedBackup",
    "format_problems",
    "list_contents",
    "read_manifest",
    "verify_backup",
    "write_manifest",
]

FORMAT = "edgewater-backup"
VERSION = 2
LOG_DATABASES = ("offsets.sqlite", "catalog.sqlite")
"""The databases of the embedded log, which every backup of it has."""
_PROBLEMS_SHOWN = 10

_Mode = Annotated[int, msgspec.Meta(ge=0, le=0o777)]


class FileEntry(msgspec.Struct, frozen=True, gc=False):
    """A file of a backup."""

    size: int
    sha256: str
    mode: _Mode

    @property
    def checksum(self) -> Checksum:
        """The size and SHA-256 together."""
        return Checksum(self.size, self.sha256)


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The origin and contents of a backup. Version 1 has only the fields up to `lake`."""

    format: str
    version: int
    edgewater: str
    at: float
    transaction: int
    lake: str
    lake_id: str = ""
    stack_id: str = ""
    host: str = ""
    directory: str = ""
    sequence: int = 0
    """Orders the backups of a lake within one folder, whatever the clock said."""
    settings: str = ""
    """The path of the settings file within the project's folder, if the backup has one."""
    folders: dict[str, _Mode] = {}
    """The modes by relative path. The stack's directory itself is "."."""
    files: dict[str, FileEntry] = {}
    listing_sha256: str = ""
    """The checksum of `folders` and `files`."""


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup that has passed verification. `manifest` lists its contents even if the stored one does not."""

    manifest: Manifest
    notes: list[str]


def write_manifest(backup: Path, manifest: Manifest) -> None:
    """Write and sync the manifest, with the checksum of its listing."""
    document = msgspec.to_builtins(msgspec.structs.replace(manifest, listing_sha256=_hash_listing(manifest)))
    # The standard library's encoder also accepts file names that are not UTF-8.
    with (backup / MANIFEST).open("x", encoding="utf-8") as file:
        json.dump(document, file, indent=1)
        file.write("\n")
        file.flush()
        os.fsync(file.fileno())


def read_manifest(backup: Path) -> Manifest:
    """Return the manifest of `backup`. Raise StopError if it is missing, damaged or from a newer release."""
    path = backup / MANIFEST
    try:
        if not path.is_file():
            raise StopError(
                f"{backup} is not a backup: " + (f"it has no {MANIFEST}" if backup.exists() else "no such folder")
            )
        document = json.loads(path.read_bytes())
        if not isinstance(document, dict) or document.get("format") != FORMAT:
            raise ValueError(f"its format is not {FORMAT}")
        if isinstance(document.get("version"), int) and document["version"] > VERSION:
            raise StopError(f"{backup} was made by Edgewater {document.get('edgewater')}; upgrade, then restore it")
        manifest = msgspec.convert(document, prepare_type(Manifest))
        if manifest.version != 1 or "files" in document:
            _check_listing(manifest)
    except OSError as error:
        raise StopError(f"cannot read {path}: {error.strerror}; check its owner and the disk") from error
    except (ValueError, *DECODE_ERRORS) as error:
        raise StopError(f"the manifest {path} is damaged: {error}; use another backup") from error
    return manifest


def _hash_listing(manifest: Manifest) -> str:
    listing = msgspec.to_builtins([manifest.folders, manifest.files])
    return hashlib.sha256(json.dumps(listing, sort_keys=True).encode()).hexdigest()


def _check_listing(manifest: Manifest) -> None:
    for path in (*(folder for folder in manifest.folders if folder != "."), *manifest.files):
        if "\0" in path or {"", ".", ".."} & set(path.split("/")):
            raise ValueError(f"{quote_value(path)} is not a path inside the backup")
        # Every folder on the way is then checked not to be a symbolic link.
        if (path.rpartition("/")[0] or ".") not in manifest.folders:
            raise ValueError(f"the folder of {quote_value(path)} is not listed")
    if manifest.version != VERSION or manifest.listing_sha256 != _hash_listing(manifest):
        raise ValueError("its list of files does not match its checksum")
    if "lake/lake.json" not in manifest.files:
        raise ValueError("it lists no lake")


def list_contents(backup: Path, checksums: Mapping[str, Checksum]) -> tuple[dict[str, int], dict[str, FileEntry]]:
    """Return the folders and files for a manifest. Files that are not in `checksums` are read."""
    folders = {".": 0o755}
    files = {}
    for path, status in _walk(backup):
        mode = status.st_mode & 0o777
        if stat.S_ISDIR(status.st_mode):
            folders[path] = mode
        elif not stat.S_ISREG(status.st_mode):
            raise StopError(f"{backup / path} is not a regular file, so it is not part of a backup; remove it")
        elif path != MANIFEST:
            files[path] = FileEntry(*(checksums.get(path) or compute_checksum(backup / path)), mode)
    return folders, files


def _walk(folder: Path, prefix: str = "") -> Iterator[tuple[str, os.stat_result]]:
    """Yield the relative path and status of everything in `folder`, without following symbolic links."""
    for name in sorted(os.listdir(folder)):
        status = (folder / name).lstat()
        yield prefix + name, status
        if stat.S_ISDIR(status.st_mode):
            yield from _walk(folder / name, f"{prefix}{name}/")


def verify_backup(backup: Path) -> VerifiedBackup:
    """Read every file of `backup`, and raise StopError if one is missing or damaged. Nothing is written."""
    manifest = read_manifest(backup)
    notes = []
    if manifest.version == 1:
        folders, files = list_contents(backup, {})
        manifest = msgspec.structs.replace(manifest, folders=folders, files=files)
        problems = list(_find_unreadable(backup, manifest))
        notes.append(
            f"{backup} was made by an older release and has no checksums; only its tables and databases were checked"
        )
    else:
        problems = list(_find_mismatches(backup, manifest))
        listed = {MANIFEST, *manifest.folders, *manifest.files}
        if not problems and (unlisted := [path for path, _ in _walk(backup) if path not in listed]):
            more = f" and {len(unlisted) - 1} more" if len(unlisted) > 1 else ""
            notes.append(f"ignoring {quote_value(unlisted[0])}{more}: added to {backup} after it was made")
    if problems:
        raise StopError(f"the backup {backup} is damaged or incomplete; use another one\n{format_problems(problems)}")
    return VerifiedBackup(manifest, notes)


def format_problems(problems: Sequence[str]) -> str:
    """Return the first problems, one on each line, and the number of further ones."""
    more = [f"and {len(problems) - _PROBLEMS_SHOWN} more"] if len(problems) > _PROBLEMS_SHOWN else []
    return "\n".join([*problems[:_PROBLEMS_SHOWN], *more])


def _find_mismatches(backup: Path, manifest: Manifest) -> Iterator[str]:
    # A missing folder is harmless if it was empty: some copying tools drop those, and `restore` creates it.
    if links := [path for path in manifest.folders if path != "." and (backup / path).is_symlink()]:
        yield from (f"{path} is a symbolic link" for path in links)
        return
    for path, entry in manifest.files.items():
        try:
            status = (backup / path).lstat()
            if not stat.S_ISREG(status.st_mode):
                yield f"{path} is not a regular file"
            elif status.st_size != entry.size:
                yield f"{path} has {status.st_size:,} bytes instead of {entry.size:,}"
            elif compute_checksum(backup / path) != entry.checksum:
                yield f"{path} does not match its checksum"
        except FileNotFoundError:
            yield f"{path} is missing"
        except OSError as error:
            yield f"{path} cannot be read: {error.strerror}"


def _find_unreadable(backup: Path, manifest: Manifest) -> Iterator[str]:
    try:
        open_commits(backup / "lake")
    except StopError:
        yield "lake/lake.json is missing or damaged"
    yield from find_damage(backup / "lake")
    if "log" in manifest.folders:
        yield from (f"log/{name} is missing" for name in LOG_DATABASES if f"log/{name}" not in manifest.files)
    for path in manifest.files:
        if path.endswith(".sqlite"):
            try:
                check_database(backup / path)
            except sqlite3.Error as error:
                yield f"{path} cannot be read: {error}"
