"""Store the record of a device's deployments in `state.json`, and in an identical copy that is read if that is damaged.

Guarantees: both files are replaced atomically and durably. The copy is deleted before the state changes, so it is never
an older state, which would revive withdrawn code and secrets. Only their owner can read the files.

Limits: damage that leaves a valid record is not noticed. There is no copy after a crash during a write, or a write by
an earlier release, until the next start or write.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from edgewater.errors import StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder, sync_folder

from .state import STATE_FORMAT, DeviceState

STATE_FILE = "state.json"
COPY_FILE = "state.json.new"
"""Releases up to 0.8 give their temporary file this name, so they too delete the copy when the state changes."""
_TEMPORARY_FILE = "state.json.tmp"

log = logging.getLogger("edgewater.deployments")


class LoadedState(NamedTuple):
    """The state at a start. `fallback` is a sentence for the health report if it is not from `state.json`."""

    state: DeviceState
    fallback: str = ""


class _Format(msgspec.Struct):
    format: int


class _IntactFile(NamedTuple):
    data: bytes
    state: DeviceState


def load_state(folder: Path) -> LoadedState:
    """Read the state, and make both files equal if the disk allows it.

    Without an intact file the state is empty, and the controller fills it again. Raise StopError if a file belongs to
    another user or has a newer format.
    """
    first = _read_file(folder / STATE_FILE)
    if first is not None:
        if not _has_content(folder / COPY_FILE, first.data):
            _renew_copy(folder, first.data)
        return LoadedState(first.state)

    copy = _read_file(folder / COPY_FILE)
    if copy is not None:
        log.warning("the state of deployments is read from its copy, %s", folder / COPY_FILE)
        _renew_copy(folder, copy.data)
        return LoadedState(copy.state, "the deployments' state was damaged, and its copy is used; check the disk")

    has_been_used = any(folder.glob("releases/*")) or (folder / STATE_FILE).exists()
    if not has_been_used:
        return LoadedState(DeviceState())
    log.error("the state in %s is lost; deployments start again when the controller is reached", folder)
    return LoadedState(DeviceState(), "the deployments' state was lost, so the controller must send it; check the disk")


def write_state(folder: Path, data: bytes) -> None:
    """Replace both files with a DeviceState in JSON. Raise OSError unless `state.json` is replaced."""
    make_folder(folder)
    folder.chmod(0o700)
    _remove_copy(folder)
    _replace_file(folder / STATE_FILE, data)
    _renew_copy(folder, data)


def _read_file(path: Path) -> _IntactFile | None:
    """Return None if the file is missing or damaged."""
    try:
        data = path.read_bytes()
        found = msgspec.json.decode(data, type=prepare_type(_Format)).format
        if found > STATE_FORMAT:
            raise StopError(f"{path} has format {found}, this program knows {STATE_FORMAT}; upgrade the agent")
        return _IntactFile(data, msgspec.json.decode(data, type=prepare_type(DeviceState)))
    except FileNotFoundError:
        return None
    except PermissionError as error:
        raise StopError(f"cannot read {path}: {error.strerror}; check its owner") from None
    except (OSError, *DECODE_ERRORS) as error:
        log.warning("%s is damaged (%s)", path, error)
        return None


def _has_content(path: Path, data: bytes) -> bool:
    try:
        return path.read_bytes() == data
    except OSError:
        return False


def _remove_copy(folder: Path) -> None:
    """Remove the copy durably. If `state.json` is damaged, the copy takes its place, which needs no free space."""
    with suppress(FileNotFoundError):
        if _read_file(folder / STATE_FILE) is None:
            (folder / COPY_FILE).replace(folder / STATE_FILE)
        else:
            (folder / COPY_FILE).unlink()
        sync_folder(folder)


def _renew_copy(folder: Path, data: bytes) -> None:
    """Write the copy. The next start or write repeats a failure, and deployments work without it meanwhile."""
    try:
        _remove_copy(folder)
        _replace_file(folder / COPY_FILE, data)
    except OSError as error:
        log.warning("cannot keep two copies of the state in %s: %s", folder, error.strerror)


def _replace_file(path: Path, data: bytes) -> None:
    with open_replacement(path, Sync.FILE_AND_FOLDER, mode=0o600, temporary=path.with_name(_TEMPORARY_FILE)) as file:
        file.write(data)
