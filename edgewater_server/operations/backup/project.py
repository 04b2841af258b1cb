"""Put the user's settings and programs into a backup, and write them back into a project that has no settings.

A backup has the versions that last worked (`kept_versions.py`) as plain files. The secrets that the settings refer to
are not among them. The files may still contain passwords, so only their owner can read them, also after a restore.
The mappings' decoders are taken as they are saved, because that is the version in use. So are the data files
(`data_files.py`).

Guarantees: a restore replaces no file, and writes only inside the project's folder. Each file appears complete, and the
settings come last, so the next restore finishes what an interrupted one has begun.
"""

import contextlib
import errno
import hashlib
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

from edgewater.errors import StopError
from edgewater.settings.project import (
    DATA_DIRECTORY,
    FILE_KEYS,
    FOLDER_VARIABLE,
    SETTINGS_FILE,
    find_settings_file,
    get_project_file,
)
from edgewater.settings.secret_references import SECRET_PREFIXES, resolve_secret
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_copies import PIECE_BYTES, compute_checksum
from edgewater.system.files.durable_folders import make_folder
from edgewater.system.shared_files.last_good_files import SWITCHED_OFF
from edgewater_server.stack.kept_versions import SETTINGS, KeptVersions
from edgewater_server.stack.settings_file import read_settings
from edgewater_server.stack.watched_files import Program, Version, parse_tables, read_file, read_program
from edgewater_server.stack_files.manifest import FileEntry, Manifest
from stream_jobs.ingest.mappings.definition.mapping_files import list_decoder_files

from .data_files import DataFileCopier, list_data_files, make_private

PROJECT_FOLDER = "edgewater-project"
"""The folder of a backup that has the project's files."""
OUTSIDE_FOLDER = "edgewater-outside-project"
"""The folder of a backup that has the files from outside the project's folder, under their absolute paths."""
_PRIVATE = 0o600
_NAMES_SHOWN = 30


def copy_project(directory: Path, backup: Path, warn: Callable[[str], None], previous: Path | None = None) -> str:
    """Write the files of the stack in `directory` into `backup`. Return the settings' path in the project, or "".

    Unchanged data files are linked to those of the backup `previous`.
    """
    kept = KeptVersions(directory)
    versions = _collect_versions(directory, kept, warn)
    if not versions:
        return ""

    settings = next((program.path for program in versions if program.kind == SETTINGS), None)
    root = _find_root(directory, [settings] if settings else [program.path for program in versions])
    for path, content in _list_files(versions).items():
        if path.is_relative_to(os.path.abspath(directory)):
            continue  # It is copied with the data folder.
        if content != SWITCHED_OFF and _has_other_content(path, content):
            warn(f"{path} has changes that `up` has not applied; the backup has the version that last worked")

        if path.is_relative_to(root):
            copy = backup / PROJECT_FOLDER / path.relative_to(root)
        else:
            copy = backup / OUTSIDE_FOLDER / path.relative_to(path.anchor)
        copy.parent.mkdir(parents=True, exist_ok=True)
        with open_replacement(copy, Sync.FILE, mode=_PRIVATE) as file:
            file.write(content)

    left_out = {Path(os.path.realpath(path)) for path in (directory, *_list_secret_files(versions))}
    earlier = None if previous is None else previous / PROJECT_FOLDER
    DataFileCopier(root, backup / PROJECT_FOLDER, earlier, left_out, warn).copy(list_data_files(versions, kept, warn))
    return str(settings.relative_to(root)) if settings else ""


def _list_secret_files(versions: Mapping[Program, Version]) -> Iterator[Path]:
    """Yield each place where a `file:` secret of the kept or the saved settings may be. A job may read it too."""
    for program, version in versions.items():
        if program.kind != SETTINGS:
            continue
        contents = [version.files[program.path]]
        with contextlib.suppress(StopError):  # `copy_project` has warned that the file differs.
            contents.append(read_file(program.path))

        for reference in _find_references([parse_tables(program.path, content) for content in contents]):
            kind, _, location = reference.partition(":")
            if kind == "file" and location:
                file = Path(os.path.expanduser(location))
                yield from filter(os.path.isfile, (file, program.path.parent / file))


def _collect_versions(directory: Path, kept: KeptVersions, warn: Callable[[str], None]) -> dict[Program, Version]:
    """Return the last good versions. A file that has none yet, as after a restore, is taken as it is saved."""
    versions = kept.list_versions()

    def add_saved(program: Program, read: Callable[[Path], Version]) -> None:
        try:
            versions[program] = read(program.path)
        except StopError as error:
            warn(f"the backup lacks a file of the project: {error}")

    if not any(program.kind == SETTINGS for program in versions) and (saved := find_settings_file(None, directory)):
        add_saved(Program(SETTINGS, Path(os.path.abspath(saved))), read_settings)

    kept_paths = {program.path for program in versions}
    for settings in [program for program in versions if program.kind == SETTINGS]:
        tables = parse_tables(settings.path, versions[settings].files[settings.path])
        folder = settings.path.parent
        for path in [*_list_programs(settings.path, versions[settings]), *list_decoder_files(tables, folder)]:
            if path not in kept_paths:
                add_saved(Program("", path), read_program)
    return versions


def _list_programs(path: Path, settings: Version) -> list[Path]:
    """Return the files that `[project]` names. The table need not be valid."""
    table = parse_tables(path, settings.files[path]).get("project")
    lists = [table.get(key) for key in FILE_KEYS] if isinstance(table, dict) else []
    names = [name for value in lists for name in (value if isinstance(value, list) else [value])]
    return [Path(os.path.abspath(path.parent / name)) for name in names if isinstance(name, str) and name.isprintable()]


def _find_root(directory: Path, main_files: list[Path]) -> Path:
    """Return the project's folder: the one with the data folder, unless all of `main_files` are somewhere else."""
    parent = Path(os.path.abspath(directory)).parent
    if directory.name == DATA_DIRECTORY.name and any(path.is_relative_to(parent) for path in main_files):
        return parent
    return Path(os.path.commonpath([path.parent for path in main_files]))


def _list_files(versions: Mapping[Program, Version]) -> dict[Path, bytes]:
    modules: dict[Path, bytes | None] = {}
    files: dict[Path, bytes | None] = {}
    for version in versions.values():
        files |= {path: content for path, content in version.files.items() if content is not None}
        # A script that was a symbolic link comes back as a plain file, so its modules belong beside it.
        for script, local in version.modules.items():
            modules |= {script.parent / name: source for name, source in local.sources.items() if source is not None}
    return {Path(os.path.abspath(path)): content for path, content in (modules | files).items() if content is not None}


def _has_other_content(path: Path, content: bytes) -> bool:
    try:
        return read_file(path) != content
    except StopError:
        return True


def restore_project(backup: Path, manifest: Manifest, directory: Path, report: Callable[[str], None]) -> None:
    """Write the backup's files into the project of the data folder `directory`, unless that has a settings file.

    Raise StopError if a file cannot be written.
    """
    prefix = f"{PROJECT_FOLDER}/"
    names = [path.removeprefix(prefix) for path in manifest.files if path.startswith(prefix)]
    if not names:
        return

    copies = backup / PROJECT_FOLDER
    folder = _find_project_folder(directory)
    if folder is None:
        report(f"{directory} is not a project's data folder, so the settings, functions and jobs stay in {copies}")
        return

    settings = _find_own_settings(folder, manifest)
    if settings is not None:
        report(f"{settings} exists, so the project's files are left as they are; those of the backup are in {copies}")
    else:
        written = []
        for name in sorted(names, key=lambda name: (name == manifest.settings, name)):
            if reason := _restore_file(copies / name, manifest.files[prefix + name], folder, name):
                report(f"{folder / name} {reason}; the backup's version is {copies / name}")
            else:
                written.append(name)
        if written:
            more = f" and {len(written) - _NAMES_SHOWN} more" if len(written) > _NAMES_SHOWN else ""
            shown = ", ".join(written[:_NAMES_SHOWN])
            report(f"restored the project's files into {os.path.abspath(folder)}: {shown}{more}")
        settings = _find_own_settings(folder, manifest)

    for path in manifest.files:
        if path.startswith(f"{OUTSIDE_FOLDER}/"):
            original = path.removeprefix(OUTSIDE_FOLDER)
            report(f"{original} was outside the project, so it is not restored; the backup has it as {backup / path}")
    if settings is not None and (missing := _list_missing_secrets(settings)):
        report(f"these secrets of {settings} are in no backup; provide them before `up`: {', '.join(missing)}")


def _find_project_folder(directory: Path) -> Path | None:
    """Return the folder whose settings `up` would use with this data folder, or None if it would use none."""
    if os.path.abspath(directory) != os.path.abspath(DATA_DIRECTORY):
        return directory.parent if directory.name == DATA_DIRECTORY.name else None
    if (file := get_project_file()) is not None:
        return file.parent
    named = os.environ.get(FOLDER_VARIABLE, os.curdir)
    return Path(named) if named else None


def _find_own_settings(folder: Path, manifest: Manifest) -> Path | None:
    candidates = [folder / name for name in (manifest.settings, SETTINGS_FILE) if name]
    return next((path for path in candidates if os.path.lexists(path)), None)


def _restore_file(source: Path, entry: FileEntry, folder: Path, name: str) -> str:
    """Create the file `name` in `folder`. Return why it does not have the backup's content, or ""."""
    target = folder / name
    if not Path(os.path.realpath(target.parent)).is_relative_to(os.path.realpath(folder)):
        return "is not restored, because a symbolic link leads out of the project's folder"

    def refuse_existing(_: Path) -> None:
        if os.path.lexists(target):
            raise StopError(f"{target} was created during the restore; run the restore again")

    try:
        if os.path.lexists(target):
            return "" if _matches(target, entry) else "exists, and is left as it is"

        make_folder(target.parent)
        temporary = target.with_name(f".{target.name}.restoring")
        mode = make_private(entry.mode)
        digest = hashlib.sha256()
        with (
            source.open("rb") as original,
            open_replacement(
                target, Sync.FILE_AND_FOLDER, mode=mode, temporary=temporary, before_rename=refuse_existing
            ) as file,
        ):
            while piece := original.read(PIECE_BYTES):
                digest.update(piece)
                file.write(piece)
            if digest.hexdigest() != entry.sha256:
                raise StopError(f"{source} changed while it was restored; check the disks, and run the restore again")
    except OSError as error:
        if error.errno in (errno.EROFS, errno.EACCES):
            return f"is not restored: {error.strerror}"  # A container's project is often mounted read-only.
        raise StopError(f"{target} was not restored: {error}; fix that and run the restore again") from error
    return ""


def _matches(path: Path, entry: FileEntry) -> bool:
    try:
        return path.is_file() and compute_checksum(path) == entry.checksum
    except OSError:
        return False


def _list_missing_secrets(settings: Path) -> list[str]:
    references: list[str] = []
    with contextlib.suppress(StopError):  # `up` reports settings that cannot be read.
        references = sorted(set(_find_references(parse_tables(settings, read_file(settings)))))

    missing = []
    for reference in references:
        try:
            resolve_secret(reference, str(settings.parent))
        except StopError:
            missing.append(reference)
    return missing


def _find_references(value: object) -> Iterator[str]:
    if isinstance(value, str) and value.startswith(SECRET_PREFIXES) and value.isprintable():
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _find_references(item)
