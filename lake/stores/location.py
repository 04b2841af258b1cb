"""Find the lake that a data directory stands for, and apply the one rule by which all commands find theirs."""

import functools
import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, SettingsError, StopError, redact_url
from edgewater.install_advice import advise_install
from edgewater.settings.command_options import get_command_options
from edgewater.settings.project import DATA_DIRECTORY, LAKE_VARIABLE, find_settings_file, read_configured_lake
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus
from lake.stores.object_store_url import StoreAddress, is_url
from lake.stores.paths import CHECKPOINTS, IDENTITY, TRANSACTIONS

if TYPE_CHECKING:
    from lake.stores.storage import Storage

__all__ = [
    "LAKE_SUBFOLDER",
    "LAKE_VARIABLE",
    "find_lake_of",
    "has_lake",
    "is_console_url",
    "locate_lake",
    "open_object_storage",
]

_log = logging.getLogger("edgewater.lake")

LAKE_SUBFOLDER = "lake"
"""The folder that holds the lake within a data directory of `edgewater up`, unless the settings say otherwise."""
_BUCKET_RETRY_S = 3.0


def is_console_url(location: str) -> bool:
    """Return True if `location` is the address of a console, through which a lake can be read."""
    return location.lower().startswith(("https://", "http://"))


def find_lake_of(directory: Path) -> str | None:
    """Return the path or URL of the lake that `directory` is or has, or that its stack uses. Return None if none.

    The location that `up` reported counts, unless `up` has ended and the directory has a lake of its own.
    """
    if _is_lake(directory):
        return str(directory)
    own = str(directory / LAKE_SUBFOLDER) if _is_lake(directory / LAKE_SUBFOLDER) else None
    status = _load_up_status(directory)
    if status is None or not status.lake:
        return own

    reported = status.lake
    # A copy of a stack's directory still names the original's lake, and a command must not change that one.
    if not is_url(reported) and Path(reported).name == LAKE_SUBFOLDER and Path(reported, "../run/up.json").exists():
        return own
    return reported if status.is_running or own is None else own


def has_lake(location: str, retry_s: float | None = None) -> bool:
    """Return True if there is a lake at the path or URL. `retry_s` limits the retries of an object store."""
    if not is_url(location):
        return find_lake_of(Path(location)) is not None
    return open_object_storage(location, retry_s).size(IDENTITY) is not None


def open_object_storage(url: str, retry_s: float | None) -> Storage:
    """Raise StopError if the URL or an environment variable is invalid, or a required package is missing."""
    address = StoreAddress.parse(url, os.environ)
    try:
        from lake.stores.object_store import ObjectStorage
    except ModuleNotFoundError as error:
        raise StopError(f"a lake at {address} needs {error.name}; install it: {advise_install('s3')}") from None
    return ObjectStorage(address, retry_s)


def _load_up_status(directory: Path) -> UpStatus | None:
    try:
        return load_status(directory / "run", "up", UpStatus)
    except OSError:
        return None  # A user who may read the lake need not be allowed to read the status files.


def _is_lake(folder: Path) -> bool:
    """Return True if the folder is a lake, even one that has lost its identity file."""
    if (folder / IDENTITY).exists():
        return True
    return (folder / CHECKPOINTS).is_dir() and any((folder / TRANSACTIONS).rglob("*.json"))


def locate_lake(directory: Path) -> str | None:
    """Return the lake of a command whose `--dir` is `directory`, given or not. Return None if nothing names one.

    The first of these counts: a folder that the user has named, if it has a lake; what a running `up` reports; the
    environment; the settings file; and the default folders. `directory` may be a URL that was parsed as a path.

    Raises:
        StopError: The running command deletes or replaces data, and two lakes are candidates.
    """
    if directory.parts[:1] == ("s3:",):
        return "s3://" + "/".join(directory.parts[1:])

    options = get_command_options()
    is_default = _is_same_place(directory, DATA_DIRECTORY) and options.directory != directory
    own = find_lake_of(directory)
    if own is not None and (not is_default or _is_up_running(directory)):
        return own

    if own is None and is_default and _is_lake(Path(LAKE_SUBFOLDER)):
        own = LAKE_SUBFOLDER  # `worker run` creates it there unless it is given another place.
    configured = _find_configured_lake(find_settings_file(options.config, directory))
    if options.deletes_data and configured is not None:
        # A mistyped `--dir` has not chosen between the settings' lake and that of the default folder.
        _check_one_candidate(configured, own if directory.exists() else own or find_lake_of(DATA_DIRECTORY))
    if own is None or configured is None:
        return own or configured
    if not _is_other_lake(configured, own):
        return own

    _warn_once(f"the settings name the lake {configured}, so the one at {own} is not used; --dir selects it")
    return configured


def _check_one_candidate(configured: str, own: str | None) -> None:
    if own is not None and _is_other_lake(configured, own):
        raise StopError(
            f"the settings name the lake {redact_url(configured)}, but there is another at {redact_url(own)}; "
            "this command deletes or replaces data, so name one of them with --dir, or with --lake if it has that"
        )


def _is_other_lake(configured: str, own: str) -> bool:
    # Until `migrate` has run, the settings name a place without a lake.
    return not _is_same_place(own, configured) and not _is_empty(configured)


def _find_configured_lake(file: Path | None) -> str | None:
    try:
        return read_configured_lake(file)
    except SettingsError as error:
        # `status` and `backup` must work while the file has a mistake.
        _warn_once(f"it is unknown whether the settings name a lake: {error}")
        return None


def _is_up_running(directory: Path) -> bool:
    status = _load_up_status(directory)
    return status is not None and bool(status.lake) and status.is_running


def _is_same_place(first: Path | str, second: Path | str) -> bool:
    return os.path.realpath(first) == os.path.realpath(second)


def _is_empty(location: str) -> bool:
    """Return True if there is certainly no lake. One that cannot be reached must not be replaced by an older copy."""
    try:
        return not has_lake(location, _BUCKET_RETRY_S)
    except EdgewaterError:
        return False  # The caller gets the same error when it opens the lake.


@functools.cache
def _warn_once(text: str) -> None:
    _log.warning("%s", text)
