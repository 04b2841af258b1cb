"""Implement `Storage` for an S3-compatible object store. This is the only module that imports obstore.

`create()` is a conditional put (If-None-Match: *), so the store lets exactly one of several writers have a name. The
rest relies on two promises of S3: objects appear atomically, and reads see earlier writes. A data file is buffered, on
the local disk beyond `SPOOL_BYTES_MAX`, and uploaded when it is closed.

Guarantees: an acknowledged write is durable by the store's own promise, so syncing does nothing. A put whose response
is lost is sent again. `create()` then reports that the name exists, and the caller recognises its own object by the
random id in it. An outcome that is still unknown after the last attempt raises RetryError. `kill -9` during an upload
leaves no object. Parts of a multipart upload stay invisible until the bucket's lifecycle rule removes them.

Limits: an operation is retried for `RETRY_S` with randomized exponential backoff, and each request times out after
`REQUEST_TIMEOUT_S`. `read()` rejects objects over `OBJECT_BYTES_MAX`, and `list()` rejects folders with over
`NAMES_MAX` names. An upload has `PARTS_AT_ONCE` parts of `PART_BYTES` in flight.
"""

import io
import os
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import timedelta
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, BinaryIO, Self, cast

import obstore
import pyarrow.fs
from obstore import exceptions
from obstore.store import S3Store

from edgewater.errors import LimitError, RetryError, StopError
from edgewater.limits import MIB
from edgewater.system.crash_points import crash_point
from edgewater.system.files.temporary_files import choose_large_files_folder
from edgewater.text.plurals import count_of
from lake.stores import paths
from lake.stores.object_store_errors import explain_unreachable, summarize_store_error, to_permanent_error
from lake.stores.object_store_url import (
    BACKOFF_FIRST_S,
    BACKOFF_MAX_S,
    CONNECT_TIMEOUT_S,
    REQUEST_TIMEOUT_S,
    RETRY_S,
    StoreAddress,
)
from lake.stores.retries import pace_attempts
from lake.stores.storage import OBJECT_BYTES_MAX
from lake.stores.store_filesystem import StoreFileSystem

if TYPE_CHECKING:
    from obstore.store import S3Config

NAMES_MAX = 1_000_000
SPOOL_BYTES_MAX = 16 * MIB
PART_BYTES = 8 * MIB
PARTS_AT_ONCE = 4
"""To send each part within `REQUEST_TIMEOUT_S`, an upload needs 1.6 MB/s."""

_CONFIG = {"aws_conditional_put": "etag", "aws_disable_bulk_delete": "true"}
_DELTALAKE_RETRIES = 10
_DELETE_RETRY_S = 5
"""Deletes give up sooner than other operations, because they come in long runs and a missed file is deleted later."""
_PROBES = 4
"""SeaweedFS answers each further racing put up to 5 s later, so more of them could exceed the request's timeout."""
_LISTED_AFTER_MAX = 1000
_ERRORS = (exceptions.BaseError, OSError)


class ObjectStorage:
    """The storage of a lake at `address`. It is thread-safe, and processes on any machine may use the lake at once."""

    def __init__(self, address: StoreAddress, retry_s: float | None = None) -> None:
        """`retry_s` replaces `RETRY_S`."""
        self._address = address
        self._retry_s = retry_s
        self._has_failed = False
        """Whether a request has failed since a probe last wrote."""
        self._store = self._open_store(_CONFIG)

    def _open_store(self, config: dict[str, str]) -> S3Store:
        address = self._address
        seconds = timedelta(seconds=1)
        try:
            return S3Store(
                address.bucket,
                prefix=address.prefix,
                config=cast("S3Config", {**address.options(), **config}),
                client_options={
                    "allow_http": address.allows_http,
                    "connect_timeout": CONNECT_TIMEOUT_S * seconds,
                    "timeout": REQUEST_TIMEOUT_S * seconds,
                },
                # obstore does not retry conditional puts or interrupted bodies, so this class has its own retry loop.
                # obstore's retries run inside each of our attempts, so they are kept few.
                retry_config={
                    "max_retries": 3,
                    "retry_timeout": REQUEST_TIMEOUT_S * seconds,
                    "backoff": {"init_backoff": BACKOFF_FIRST_S * seconds, "max_backoff": BACKOFF_MAX_S * seconds},
                },
            )
        except exceptions.BaseError as error:
            raise StopError(f"{address} cannot be used: {summarize_store_error(error)}") from None

    def make_folders(self) -> None:
        """Check that this store can hold a lake. An object store has no folders to create.

        Raise StopError if the bucket is missing, denies access, or ignores the condition of a put.
        """
        path = f"{paths.STAGING}/{paths.new_id()}"
        try:
            self.create(path, b"first", "lake.probe")
            overwrote = self.create(path, b"again", "lake.probe")
            # A new SeaweedFS holds its second write for 13 s or more. With the race, that would exceed the timeout.
            with self.open_output(path) as output:
                output.write(b"second")
            self.delete(path)
            with ThreadPoolExecutor(_PROBES, "lake-probe") as executor:
                # A lost response makes the winner look like a loser, so zero winners is acceptable.
                winners = sum(
                    executor.map(lambda number: self.create(path, b"%d" % number, "lake.probe"), range(_PROBES))
                )
        except BaseException:
            with suppress(RetryError, StopError):  # The put's error is the one to report.
                self.delete(path)
            raise
        self.delete(path)
        self.list(paths.STAGING)
        if winners > 1 or overwrote:
            raise StopError(
                f"{self._address} at {self._address.server} cannot hold a lake: it took {winners + overwrote} of "
                f"{_PROBES + 1} puts with If-None-Match: *, and may take one; "
                "use a store that knows conditional puts"
            )

    def create(self, path: str, content: bytes, point: str) -> bool:
        crash_point(f"{point}.before_link")

        def put() -> bool | None:
            try:
                obstore.put(self._store, path, content, mode="create", use_multipart=False)
            except exceptions.AlreadyExistsError, exceptions.PreconditionError:
                # obstore also raises this for status 409: two puts collided, and possibly neither took effect.
                return False if self._exists(path) else None
            return True

        created = self._retry_until_result(put, f"writing {path}")
        if created:
            crash_point(f"{point}.after_link")
            crash_point(f"{point}.after_sync")
        return created

    def read(self, path: str) -> bytes | None:
        def get() -> bytes | None:
            try:
                response = obstore.get(self._store, path)
                size = response.meta["size"]
                if size > OBJECT_BYTES_MAX:
                    raise LimitError(f"size of {path} in bytes", size, OBJECT_BYTES_MAX, "this is not a lake's file")
                return bytes(response.bytes())
            except FileNotFoundError as error:
                self._raise_if_permanent(error)
                return None

        return self._retry(get, f"reading {path}")

    def list(self, folder: str) -> list[str]:
        listing = self._retry(lambda: obstore.list_with_delimiter(self._store, folder), f"listing {folder}")
        names = [
            path.rstrip("/").rpartition("/")[2]
            for path in (*listing["common_prefixes"], *(entry["path"] for entry in listing["objects"]))
        ]
        if len(names) > NAMES_MAX:
            raise LimitError(f"names in {folder}", len(names), NAMES_MAX, "is the lake's maintenance running?")
        return names

    def list_after(self, folder: str, path: str) -> Sequence[str]:
        """Return the first paths below `folder` that sort after `path`, relative to the folder."""

        def list_first() -> Sequence[str]:
            entries = next(obstore.list(self._store, folder, offset=path, chunk_size=_LISTED_AFTER_MAX), ())
            return [entry["path"].removeprefix(f"{folder}/") for entry in entries]

        return self._retry(list_first, f"listing {folder}")

    def delete(self, path: str) -> None:
        def delete() -> None:
            try:
                obstore.delete(self._store, path)
            except FileNotFoundError as error:
                self._raise_if_permanent(error)

        self._retry(delete, f"deleting {path}", _DELETE_RETRY_S)

    def delete_many(self, file_paths: Sequence[str]) -> None:
        """Delete the paths that exist, in any order. This takes one request for a thousand, if the store allows it."""
        try:
            obstore.delete(self._open_store(_CONFIG | {"aws_disable_bulk_delete": "false"}), [*file_paths])
        except _ERRORS:
            # Not every store has DeleteObjects. Any other error comes again here.
            for path in file_paths:
                self.delete(path)

    def sync(self, folder: str) -> None:
        """Do nothing, because acknowledged writes are durable."""

    def sync_files(self, file_paths: Iterable[str]) -> None:
        """Do nothing, because acknowledged writes are durable."""

    def lock_exclusively(self, folder: str) -> AbstractContextManager[None]:
        """Raise StopError. This lock is only needed to repair files torn by a power loss, which an object store never
        has.
        """
        raise StopError(
            f"{self.location(folder)} has a gap or half a file, which neither a lake nor a store makes; did somebody "
            "else write or delete there? Restore it from a copy"
        )

    def queue_for_write(self, folder: str) -> AbstractContextManager[None]:  # noqa: ARG002 - required by Storage
        """Do not queue: a collision costs two requests, and so would a lock."""
        return nullcontext()

    def open_output(self, path: str) -> BinaryIO:
        return cast("BinaryIO", _Upload(lambda content: self._upload(path, content)))

    def _upload(self, path: str, content: tempfile.SpooledTemporaryFile[bytes]) -> None:
        size = content.tell()

        def put() -> None:
            content.seek(0)
            # Use an unconditional put: the name is random, and a retry must not fail on its own first attempt.
            obstore.put(
                self._store,
                path,
                cast("BinaryIO", content),
                use_multipart=size > PART_BYTES,
                chunk_size=PART_BYTES,
                max_concurrency=PARTS_AT_ONCE,
            )

        self._retry(put, f"writing {path}")

    def size(self, path: str) -> int | None:
        metadata = self._read_metadata(path)
        return None if metadata is None else metadata["size"]

    def age_s(self, path: str) -> float:
        metadata = self._read_metadata(path)
        return 0.0 if metadata is None else time.time() - metadata["last_modified"].timestamp()

    def _read_metadata(self, path: str) -> obstore.ObjectMeta | None:
        def head() -> obstore.ObjectMeta | None:
            try:
                return obstore.head(self._store, path)
            except FileNotFoundError as error:
                self._raise_if_permanent(error)
                return None

        return self._retry(head, f"looking for {path}")

    def probe(self) -> bool:
        # A store can answer reads and lose writes. A write costs twelve reads, so it is tried only after a failure.
        if self._has_failed:
            self.clock_ahead_s()  # This writes a small object, always the same one.
            self._has_failed = False
        return self.size(paths.IDENTITY) is not None

    def list_leftovers(self) -> tuple[str, ...]:
        """Return nothing: objects appear atomically, and the bucket removes incomplete uploads itself."""
        return ()

    def clock_ahead_s(self) -> float:
        # Always use the same object, so that killed processes cannot leave more than one behind.
        path = f"{paths.STAGING}/clock"

        def measure() -> float:
            obstore.put(self._store, path, b"what time is it?", use_multipart=False)
            return time.time() - obstore.head(self._store, path)["last_modified"].timestamp()

        return self._retry(measure, f"writing {path}")

    def location(self, path: str) -> str:
        return f"{self._address}/{path}".rstrip("/")

    def options(self) -> dict[str, str]:
        address = self._address
        return {
            **address.options(),
            "aws_conditional_put": "etag",
            "allow_http": str(address.allows_http).lower(),
            "connect_timeout": f"{CONNECT_TIMEOUT_S}s",
            "timeout": f"{REQUEST_TIMEOUT_S}s",
            "max_retries": str(_DELTALAKE_RETRIES),
            "retry_timeout": f"{RETRY_S}s",
            "backoff_config.init_backoff": f"{BACKOFF_FIRST_S * 1000:.0f}ms",
            "backoff_config.max_backoff": f"{BACKOFF_MAX_S * 1000:.0f}ms",
        }

    def filesystem(self) -> pyarrow.fs.FileSystem:
        return self._filesystem

    @cached_property
    def _filesystem(self) -> pyarrow.fs.FileSystem:
        return StoreFileSystem(self._address)

    def _exists(self, path: str) -> bool:
        try:
            obstore.head(self._store, path)
        except FileNotFoundError:
            return False
        return True

    def _retry[T](self, operation: Callable[[], T], description: str, retry_s: float | None = None) -> T:
        """Call the idempotent `operation` until it succeeds. Raise RetryError on timeout, or StopError on a permanent
        error.
        """
        return self._retry_until_result(lambda: (operation(),), description, retry_s)[0]

    def _retry_until_result[T](
        self, operation: Callable[[], T | None], description: str, retry_s: float | None = None
    ) -> T:
        """Call `operation` until it returns something other than None.

        Raise RetryError or StopError like `_retry()`.
        """
        message = ""
        for attempt in pace_attempts(self._retry_s or retry_s):
            last_error = "two writers collided"
            unreachable = None
            try:
                result = operation()
                if result is not None:
                    return result
            except _ERRORS as error:
                self._raise_if_permanent(error)
                self._has_failed = True
                last_error = summarize_store_error(error)
                unreachable = explain_unreachable(self._address, error)
            tries = count_of(attempt, "try", "tries")
            message = unreachable or f"{description} at {self._address.server} did not succeed in {tries}: {last_error}"
        raise RetryError(message)

    def _raise_if_permanent(self, error: Exception) -> None:
        permanent_error = to_permanent_error(self._address, error)
        if permanent_error is not None:
            raise permanent_error from None


class _Upload(io.RawIOBase):
    """A file that is uploaded when it is closed, unless its `with` block raised an exception."""

    def __init__(self, upload: Callable[[tempfile.SpooledTemporaryFile[bytes]], None]) -> None:
        super().__init__()
        self._upload = upload
        self._folder = choose_large_files_folder()
        self._content = tempfile.SpooledTemporaryFile(SPOOL_BYTES_MAX, prefix="edgewater-upload-", dir=self._folder)  # noqa: SIM115
        self._abandoned = False

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._content.tell()

    def write(self, data: bytes | bytearray | memoryview) -> int:  # type: ignore[override]
        try:
            return self._content.write(data)
        except OSError as error:
            raise RetryError(f"collecting an upload in {self._folder}: {os.strerror(error.errno or 0)}") from error

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._abandoned = error is not None
        self.close()

    def close(self) -> None:
        if self.closed:
            return
        try:
            if not self._abandoned:
                self._upload(self._content)
        finally:
            self._content.close()
            super().close()

    def __del__(self) -> None:
        # A file that was never closed was abandoned because of an exception.
        self._abandoned = True
        super().__del__()
