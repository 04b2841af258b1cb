"""Find or create a lake at a path or URL. A lake is recognized by its identity file, `lake.json`."""

import os
import shlex
from pathlib import Path

import msgspec

from edgewater.errors import StopError
from edgewater.system.clock import Clock
from lake.stores import paths
from lake.stores.location import LAKE_SUBFOLDER, find_lake_of, is_console_url, open_object_storage
from lake.stores.object_store_url import is_url
from lake.stores.storage import DirectoryStorage, Storage
from lake.transaction_log.log_files import find_missing_record
from lake.transaction_log.log_state import LakeParameters
from lake.transaction_log.records import VERSION, decode_checksummed, encode_checksummed

_IDENTITY_FORMAT = "edgewater-lake"


class _Identity(msgspec.Struct, frozen=True):
    """The content of `lake.json`."""

    format: str
    version: int
    lake_id: str
    created_us: int
    staging_expires_after: int
    snapshots_kept_s: int


def find_lake(path: str | os.PathLike[str], clock: Clock, *, create: bool) -> tuple[Storage, str, LakeParameters]:
    """Return the storage, the id and the parameters of the lake at `path`. The errors are those of `lake.open()`."""
    location = resolve_location(path)
    storage = open_storage(location)
    if create:
        _create_lake_if_absent(storage, clock)
    identity = read_identity(storage)
    if identity is None and has_transactions(storage):
        raise StopError(f"the lake in {location} has lost its {paths.IDENTITY}; run `edgewater lake repair`")
    if identity is None:
        raise StopError(
            f"there is no lake in {location} (no {paths.IDENTITY}); `edgewater worker run --lake {location}` makes one"
            if is_url(location)
            else f"there is no lake in {location} ({_explain_missing_lake(Path(location))}); "
            f"`edgewater up --dir {shlex.quote(location)}` starts one there, --dir names another place"
        )
    if missing := find_missing_record(storage):
        # Readers would show an old state, and the next writer would fill the gap with another record.
        raise StopError(f"the lake in {location} has lost {missing}; run `edgewater lake repair`")

    parameters = LakeParameters(identity.staging_expires_after, identity.snapshots_kept_s)
    return storage, identity.lake_id, parameters


def resolve_location(path: str | os.PathLike[str]) -> str:
    """Return the folder or URL of the lake that `path` stands for."""
    location = os.fspath(path)
    if is_console_url(location):
        # The URL is not quoted, because it may contain a password.
        raise StopError(
            "an http:// or https:// address is not a valid lake location here: only `edgewater query` and "
            "edgewater.open() read through a console; give a directory, or s3://bucket/prefix"
        )
    if not is_url(location):
        location = find_lake_of(Path(path)) or location
    return location


def has_transactions(storage: Storage) -> bool:
    """Return True if there are records or checkpoints, which only a lake has."""
    return any(paths.parse_record_numbers(storage.list(folder)) for folder in (paths.TRANSACTIONS, paths.CHECKPOINTS))


def read_identity(storage: Storage) -> _Identity | None:
    """Return the content of `lake.json`, or None if there is no lake. Raise StopError if it is not a lake's."""
    content = storage.read(paths.IDENTITY)
    if content is None:
        return None
    if storage.options() is not None and content.lstrip().startswith(b"<"):
        raise StopError(
            f"{storage.location('')} cannot be used: the server answers with a web page; set AWS_ENDPOINT_URL to the "
            "store's S3 port, not to that of its console"
        )
    return decode_checksummed(content, _IDENTITY_FORMAT, _Identity, paths.IDENTITY)


def open_storage(location: str | Path, retry_s: float | None = None) -> Storage:
    """Return the storage for a directory or an `s3://` URL. Raise StopError if the URL cannot be used.

    `retry_s` is how long an object store's failures are retried, instead of the default.
    """
    if isinstance(location, str) and is_url(location):
        return open_object_storage(location, retry_s)
    return DirectoryStorage(location)


def _explain_missing_lake(path: Path) -> str:
    if not path.exists():
        return "it does not exist"
    if not path.is_dir():
        return "it is not a directory"
    return f"it has neither {paths.IDENTITY} nor {LAKE_SUBFOLDER}/{paths.IDENTITY}"


def _create_lake_if_absent(storage: Storage, clock: Clock) -> None:
    if storage.read(paths.IDENTITY) is not None:
        return
    storage.make_folders()
    if not has_transactions(storage):
        storage.create(paths.IDENTITY, encode_identity(paths.new_id(), clock), "lake.create")


def encode_identity(lake_id: str, clock: Clock) -> bytes:
    """Return the content of a new `lake.json`."""
    parameters = LakeParameters()
    identity = _Identity(
        _IDENTITY_FORMAT,
        VERSION,
        lake_id,
        clock.time_us(),
        parameters.staging_expires_after,
        parameters.snapshots_kept_s,
    )
    return encode_checksummed(identity)
