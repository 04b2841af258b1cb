"""Put the data files of jobs, such as models, and the `include` files of functions into a backup.

Unlike programs, these have no last good version, so they are taken as they are saved. They may be large.

Guarantees: a file is never held in memory, and one that equals the previous backup's is a hard link to that. A file
that is missing, unreadable or outside the project is a warning, so that the tables still get their backup.
"""

import filecmp
import os
import stat
import zoneinfo
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import RejectError, StopError
from edgewater.scripts.header import parse_header
from edgewater.scripts.includes import expand_includes
from edgewater.system.files.durable_copies import copy_file
from edgewater.system.files.file_versions import file_version
from edgewater_server.stack.kept_versions import SETTINGS, KeptVersions
from edgewater_server.stack.watched_files import Program, Version
from stream_jobs.jobs.file_detection import detect_file_kinds
from stream_jobs.jobs.job_files import find_named_models

from .folder import is_backup

_COPY_ATTEMPTS = 3


def list_data_files(
    versions: Mapping[Program, Version], kept: KeptVersions, warn: Callable[[str], None]
) -> dict[Path, Path]:
    """Return the files that the programs need, by the absolute paths at which a restored project needs them."""
    files: dict[Path, Path] = {}
    for program, version in versions.items():
        if program.kind == SETTINGS or not version.modules:
            continue  # Only Python files have any.
        kinds = _find_kinds(program)
        if "function" in kinds:
            files |= _list_includes(program.path, version, warn)
        if "job" in kinds:
            loaded = kept.get_data_files(program)
            if loaded is None:
                warn(f"{program.path} has not run here yet, so of its data files the backup has only named models")
                loaded = _list_named_models(program.path, version)
            files |= {path: path for path in loaded}
    return files


def _find_kinds(program: Program) -> Collection[str]:
    if program.kind:
        return {program.kind}
    try:
        return detect_file_kinds(program.path)
    except StopError:
        return ()  # A decoder, or a file that cannot run.


def _list_includes(script: Path, version: Version, warn: Callable[[str], None]) -> Iterator[tuple[Path, Path]]:
    try:
        patterns = parse_header(version.files[script] or b"", script).include
    except RejectError as error:
        warn(f"the backup lacks the files that a function includes: {error}")
        return

    for pattern in patterns:
        try:
            included = expand_includes(script, [pattern])
        except RejectError as error:
            warn(f"the backup lacks a file that a function includes: {error}")
        else:
            # A script that was a symbolic link comes back as a plain file, so its files belong beside it.
            yield from ((script.parent / name, source) for name, source in included.items())


def _list_named_models(script: Path, version: Version) -> list[Path]:
    sources = {script: version.files[script], **version.module_sources}
    return [model for path, source in sources.items() if source for model in find_named_models(source, path.parent)]


@dataclass(frozen=True, slots=True)
class DataFileCopier:
    """Copies files from the project's folder `root` to `target`, which already has the settings and programs."""

    root: Path
    target: Path
    previous: Path | None
    """The counterpart of `target` in the previous backup."""
    left_out: Collection[Path]
    """The resolved paths of files and folders that must not be copied."""
    warn: Callable[[str], None]

    def copy(self, files: Mapping[Path, Path]) -> None:
        """Copy the result of `list_data_files`. Raise OSError if the backup cannot be written."""
        roots = (self.root, Path(os.path.realpath(self.root)))
        outside = []
        for path, source in sorted(files.items()):
            real = Path(os.path.realpath(source))
            if any(place in self.left_out for place in (real, *real.parents)):
                continue

            name = next((path.relative_to(root) for root in roots if path.is_relative_to(root)), None)
            if name is None:
                if not any(map(path.is_relative_to, zoneinfo.TZPATH)):  # Every machine has its own time zones.
                    outside.append(str(path))
            elif not (self.target / name).exists() and not self._is_in_backup(name):
                self._copy_file(source, name)

        if outside:
            self.warn(f"these data files are outside the project, so keep your own copy: {', '.join(outside)}")

    def _is_in_backup(self, name: Path) -> bool:
        """A pattern such as `**/*.json` also matches the files of backups that are stored in the project."""
        return any(is_backup(self.root / folder) for folder in name.parents[:-1])

    def _copy_file(self, source: Path, name: Path) -> None:
        if not os.path.isfile(source) or not os.access(source, os.R_OK):
            self.warn(f"the backup lacks the data file {source}, which is missing or cannot be read")
            return

        copy = self.target / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        mode = make_private(source.stat().st_mode)
        if self.previous is not None and _link_if_equal(source, self.previous / name, copy, mode):
            return

        for _ in range(_COPY_ATTEMPTS):
            before = file_version(source)
            copy.unlink(missing_ok=True)
            copy_file(source, copy, mode)
            if file_version(source) == before:
                return
        self.warn(f"{source} kept changing while it was copied, so the backup's copy may be unusable")


def make_private(mode: int) -> int:
    """Return the mode for a copy that only its owner can use. A program stays executable."""
    return 0o600 | (mode & stat.S_IXUSR)


def _link_if_equal(source: Path, earlier: Path, copy: Path, mode: int) -> bool:
    """Comparing the content also keeps a damaged copy from being passed on."""
    try:
        if earlier.lstat().st_mode != stat.S_IFREG | mode or not filecmp.cmp(source, earlier, shallow=False):
            return False
        os.link(earlier, copy)
    except OSError:
        return False  # It is a new file, or the file system has no hard links.
    return True
