"""A lake in an S3-compatible object store: the verbs of `storage` by obstore, which no other module imports.

`create` is a conditional put (If-None-Match: *), which the store decides: one of any number of creators gets the name.
Everything else is plain: an object is there whole or not at all, and who reads after a write sees it; S3 promises both.
A data file is collected, beyond `SPOOL_BYTES_MAX` on the local disk, and uploaded when it is closed.

**Delivery**: what the store has acknowledged is durable by the store's own promise, so the syncs do nothing here. A put
whose answer is lost is sent again; `create` then says that the name exists, and the random id in what is read back
tells whose it is. What is not known after the last try is a RetryError. `kill -9` within an upload leaves no object;
parts of one in several parts stay unseen until the bucket's rule for incomplete uploads removes them. **Bounds**: an
operation is tried for `RETRY_S` with growing, random pauses; requests end after `REQUEST_TIMEOUT_S`; `read` refuses
objects over `OBJECT_BYTES_MAX`, `list` folders of over `NAMES_MAX` names; an upload has `PARTS_AT_ONCE` parts of
`PART_BYTES` in flight.
"""

from __future__ import annotations

import io
import os
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from datetime import timedelta
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, BinaryIO, Self, TypeVar, cast

import obstore
import pyarrow.fs
from obstore import exceptions
from obstore.store import S3Store

from edgewater.errors import LimitError, RetryError, StopError
from edgewater.limits import MIB
from edgewater.system.backoff import Backoff
from edgewater.system.crash_points import crash_point
from lake.stores import paths as layout
from lake.stores.object_store_errors import reason, stop
from lake.stores.object_store_url import (
    ATTEMPTS_MAX,
    BACKOFF_MAX_S,
    CONNECT_TIMEOUT_S,
    REQUEST_TIMEOUT_S,
    RETRY_S,
    StoreAddress,
)
from lake.stores.storage import OBJECT_BYTES_MAX

if TYPE_CHECKING:
    from obstore.store import S3Config

__all__ = ["NAMES_MAX", "PARTS_AT_ONCE", "PART_BYTES", "SPOOL_BYTES_MAX", "ObjectStorage"]

NAMES_MAX = 1_000_000
SPOOL_BYTES_MAX = 16 * MIB
PART_BYTES = 8 * MIB
PARTS_AT_ONCE = 4
"""At REQUEST_TIMEOUT_S for each part, an upload needs 1.6 MB/s."""

_CONFIG = {"aws_conditional_put": "etag", "aws_disable_bulk_delete": "true"}
_BACKOFF_FIRST_S = 0.05
_DELETE_RETRY_S = 5
"""Less than for the rest: what stays is an orphan or removed the next time, and many deletes follow one another."""
_PROBES = 8
_ERRORS = (exceptions.BaseError, OSError)

T = TypeVar("T")


class ObjectStorage:
    """A lake at `address`; any number of processes on any machines may use it at once. Thread-safe."""

    def __init__(self, address: StoreAddress) -> None:
        self._address = address
        seconds = timedelta(seconds=1)
        try:
            self._store = S3Store(
                address.bucket,
                prefix=address.prefix,
                config=cast("S3Config", {**address.options(), **_CONFIG}),
                client_options={
                    "allow_http": address.allows_http,
                    "connect_timeout": CONNECT_TIMEOUT_S * seconds,
                    "timeout": REQUEST_TIMEOUT_S * seconds,
                },
                # What obstore does not repeat - puts with a condition, bodies that break off - is repeated here, so
                # that its own tries, each within one of ours, are few.
                retry_config={
                    "max_retries": 3,
                    "retry_timeout": REQUEST_TIMEOUT_S * seconds,
                    "backoff": {"init_backoff": _BACKOFF_FIRST_S * seconds, "max_backoff": BACKOFF_MAX_S * seconds},
                },
            )
        except exceptions.BaseError as error:
            raise StopError(f"{address} cannot be used: {reason(error)}") from None

    def make_folders(self) -> None:
        """Try whether this store can hold a lake; there are no folders to be made.

        StopError: the bucket is missing or refuses us, or the store ignores the condition of a put.
        """
        path = f"{layout.STAGING}/{layout.new_id()}"
        try:
            with ThreadPoolExecutor(_PROBES, "lake-probe") as executor:
                # An answer that was lost makes a winner look like a loser, so none may be known to have won.
                won = sum(executor.map(lambda each: self.create(path, b"%d" % each, "lake.probe"), range(_PROBES)))
                again = self.create(path, b"again", "lake.probe")
        finally:
            self.delete(path)
        if won > 1 or again:
            raise StopError(
                f"{self._address} at {self._address.server} cannot hold a lake: it took {won + again} of {_PROBES + 1} "
                "puts of one object with If-None-Match: *, and may take one; use a store that knows conditional puts"
            )

    def create(self, path: str, content: bytes, point: str) -> bool:
        crash_point(f"{point}.before_link")

        def put() -> bool | None:
            try:
                obstore.put(self._store, path, content, mode="create", use_multipart=False)
            except (exceptions.AlreadyExistsError, exceptions.PreconditionError):
                # Also what obstore makes of 409: two puts met, and it may be that none took place.
                return False if self._exists(path) else None
            return True

        created = self._repeated(put, f"writing {path}")
        if created:
            crash_point(f"{point}.after_link")
            crash_point(f"{point}.after_sync")
        return created

    def read(self, path: str) -> bytes | None:
        def get() -> bytes | None:
            try:
                found = obstore.get(self._store, path)
                size = found.meta["size"]
                if size > OBJECT_BYTES_MAX:
                    raise LimitError(f"size of {path} in bytes", size, OBJECT_BYTES_MAX, "this is no file of a lake")
                return bytes(found.bytes())
            except FileNotFoundError as error:
                self._stop_if_hopeless(error)
                return None

        return self._tried(get, f"reading {path}")

    def list(self, folder: str) -> list[str]:
        found = self._tried(lambda: obstore.list_with_delimiter(self._store, folder), f"listing {folder}")
        names = [
            path.rstrip("/").rpartition("/")[2]
            for path in (*found["common_prefixes"], *(each["path"] for each in found["objects"]))
        ]
        if len(names) > NAMES_MAX:
            raise LimitError(f"names in {folder}", len(names), NAMES_MAX, "is the lake's maintenance running?")
        return names

    def delete(self, path: str) -> None:
        def delete() -> None:
            try:
                obstore.delete(self._store, path)
            except FileNotFoundError as error:
                self._stop_if_hopeless(error)

        self._tried(delete, f"deleting {path}", _DELETE_RETRY_S)

    def sync(self, folder: str) -> None:
        """Nothing: what was acknowledged is durable."""

    def sync_files(self, paths: Iterable[str]) -> None:
        """Nothing: what was acknowledged is durable."""

    def alone(self, folder: str) -> AbstractContextManager[None]:
        """StopError: this is asked for to mend what power loss left of a log, and a store leaves whole objects."""
        raise StopError(
            f"{self.location(folder)} has a gap or half a file, which neither a lake nor a store makes; did somebody "
            "else write or delete there? Restore it from a copy"
        )

    def turn(self, folder: str) -> AbstractContextManager[None]:  # noqa: ARG002 - as a directory's
        """Nobody waits: a collision costs two requests, and so would a lock."""
        return nullcontext()

    def open_output(self, path: str) -> BinaryIO:
        return cast("BinaryIO", _Upload(lambda content: self._upload(path, content)))

    def _upload(self, path: str, content: tempfile.SpooledTemporaryFile[bytes]) -> None:
        size = content.tell()

        def put() -> None:
            content.seek(0)
            # Not create: the name is random, and who repeats an upload must not stumble over its own first try.
            obstore.put(
                self._store,
                path,
                cast("BinaryIO", content),
                use_multipart=size > PART_BYTES,
                chunk_size=PART_BYTES,
                max_concurrency=PARTS_AT_ONCE,
            )

        self._tried(put, f"writing {path}")

    def size(self, path: str) -> int | None:
        def head() -> int | None:
            try:
                return int(obstore.head(self._store, path)["size"])
            except FileNotFoundError as error:
                self._stop_if_hopeless(error)
                return None

        return self._tried(head, f"looking for {path}")

    def leftovers(self) -> tuple[str, ...]:
        """None: an object is there whole or not at all, also what deltalake writes; parts of an upload are the bucket's
        to remove."""
        return ()

    def clock_ahead_s(self) -> float:
        # Always the same object, so that a process that is killed here leaves one and not many.
        path = f"{layout.STAGING}/clock"

        def ask() -> float:
            obstore.put(self._store, path, b"what time is it?", use_multipart=False)
            return time.time() - obstore.head(self._store, path)["last_modified"].timestamp()

        return self._tried(ask, f"writing {path}")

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
            "max_retries": str(ATTEMPTS_MAX),
            "retry_timeout": f"{RETRY_S}s",
            "backoff_config.init_backoff": f"{_BACKOFF_FIRST_S * 1000:.0f}ms",
            "backoff_config.max_backoff": f"{BACKOFF_MAX_S * 1000:.0f}ms",
        }

    def filesystem(self) -> pyarrow.fs.FileSystem:
        return self._filesystem

    @cached_property
    def _filesystem(self) -> pyarrow.fs.FileSystem:
        address = self._address
        scheme, _, host = (address.endpoint or "").partition("://")
        return pyarrow.fs.S3FileSystem(
            access_key=address.access_key_id,
            secret_key=address.secret_access_key,
            session_token=address.session_token,
            region=address.region,
            scheme=scheme or "https",
            endpoint_override=host or None,
            connect_timeout=CONNECT_TIMEOUT_S,
            request_timeout=REQUEST_TIMEOUT_S,
            retry_strategy=pyarrow.fs.AwsStandardS3RetryStrategy(max_attempts=ATTEMPTS_MAX),
        )

    def _exists(self, path: str) -> bool:
        try:
            obstore.head(self._store, path)
        except FileNotFoundError:
            return False
        return True

    def _tried(self, operation: Callable[[], T], what: str, retry_s: float | None = None) -> T:
        """`operation`, which may be done twice, tried until it succeeds. RetryError, StopError."""
        return self._repeated(lambda: (operation(),), what, retry_s)[0]

    def _repeated(self, operation: Callable[[], T | None], what: str, retry_s: float | None = None) -> T:
        """`operation` until it tells something else than None. RetryError, StopError."""
        ends = time.monotonic() + (RETRY_S if retry_s is None else retry_s)
        backoff = Backoff(_BACKOFF_FIRST_S, BACKOFF_MAX_S, jitter=0.5)
        tries = 0
        while True:
            tries += 1
            told = "two writers met"
            try:
                done = operation()
                if done is not None:
                    return done
            except _ERRORS as error:
                self._stop_if_hopeless(error)
                told = reason(error)
            pause_s = backoff.next_s()
            if time.monotonic() + pause_s > ends:
                raise RetryError(f"{what} at {self._address.server} did not succeed in {tries} tries: {told}")
            time.sleep(pause_s)

    def _stop_if_hopeless(self, error: Exception) -> None:
        hopeless = stop(self._address, error)
        if hopeless is not None:
            raise hopeless from None


class _Upload(io.RawIOBase):
    """A file that becomes an object when it is closed; left by an exception, it becomes nothing."""

    def __init__(self, upload: Callable[[tempfile.SpooledTemporaryFile[bytes]], None]) -> None:
        super().__init__()
        self._upload = upload
        self._content = tempfile.SpooledTemporaryFile(SPOOL_BYTES_MAX, prefix="edgewater-upload-")  # noqa: SIM115
        self._abandoned = False

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._content.tell()

    def write(self, data: bytes | bytearray | memoryview) -> int:  # type: ignore[override]
        try:
            return self._content.write(data)
        except OSError as error:
            raise RetryError(
                f"collecting an upload in {tempfile.gettempdir()}: {os.strerror(error.errno or 0)}"
            ) from error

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
        # A file nobody closed was left by an exception.
        self._abandoned = True
        super().__del__()
