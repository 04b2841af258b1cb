"""The checksum of a whole Parquet file, which the file carries in its own footer.

The footer's key `edgewater.checksum` has the value `<file name> crc32=<8 hexadecimal digits>`. The digits are the
CRC-32 of the whole file with zeros in their place. Parquet's page checksums would miss the page headers and the footer.

Guarantees: damage to either the key or the value does not make a file pass for one of an earlier release, which has no
checksum. A file under the name of another is damaged. An outage of the storage raises RetryError.
"""

import io
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, BinaryIO

import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from edgewater.limits import KIB, MIB
from lake.stores import paths
from lake.stores.retries import retry_read
from lake.stores.storage import Storage, to_retry_error

if TYPE_CHECKING:
    import pyarrow.parquet as pq

MISSING = "is missing"
WRONG_CHECKSUM = "has the wrong checksum"

_KEY = b"edgewater.checksum"
_PLACEHOLDER = b"00000000"
_TAIL_BYTES = 16 * KIB
"""Only the writer's name and three bytes for each column follow the checksum."""
_TRAILER_BYTES = 8
"""A Parquet file ends with the length of its footer and `PAR1`."""
_LOCAL_READ_BYTES = 256 * KIB
_DOWNLOAD_BYTES = 8 * MIB


class DamagedFileError(RejectError):
    """A file is damaged or missing. `path` is relative to the lake, and `problem` completes a sentence about it."""

    def __init__(self, path: str, problem: str) -> None:
        super().__init__(f"the lake's file {path} {problem}; run `edgewater lake repair`")
        self.path = path
        self.problem = problem


class _ChecksumOutput(io.RawIOBase):
    """Passes bytes on and computes their CRC-32. Once `footer` is set, it collects them there instead."""

    def __init__(self, output: BinaryIO | pa.BufferOutputStream) -> None:
        super().__init__()
        self._output = output
        self.crc = 0
        self.footer: bytearray | None = None

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self.footer is None:
            self.crc = zlib.crc32(data, self.crc)
            self._output.write(data)
        else:
            self.footer += data
        return len(data)


def _build_label(path: str) -> bytes:
    return f"{path.rpartition('/')[2]} crc32=".encode()


@contextmanager
def open_parquet_writer(
    output: BinaryIO | pa.BufferOutputStream, path: str, schema: pa.Schema, **options: Any
) -> Iterator[pq.ParquetWriter]:
    """Provide a writer for the file that will be stored as `path`, with checksums of its pages and of the whole."""
    import pyarrow.parquet as pq  # Readers do not need this import.

    label = _build_label(path)
    sink = _ChecksumOutput(output)
    writer = pq.ParquetWriter(sink, schema, write_page_checksum=True, **options)
    try:
        yield writer
    except BaseException:
        # After a failed write, closing fails too, and its error would hide the cause.
        with suppress(OSError, RuntimeError):
            writer.close()
        raise

    with writer:
        writer.add_key_value_metadata({_KEY: label + _PLACEHOLDER})
        footer = sink.footer = bytearray()

    start = footer.rindex(label) + len(label)
    footer[start : start + len(_PLACEHOLDER)] = b"%08x" % zlib.crc32(footer, sink.crc)
    output.write(footer)


def build_missing_error(storage: Storage, path: str) -> DamagedFileError | RetryError:
    """Return the error for a file that was not found. If the whole lake is gone, that is an outage."""
    if storage.size(paths.IDENTITY) is None or storage.size(path) is not None:
        return RetryError(f"the lake in {storage.location('')} is unavailable; is its disk mounted?")
    return DamagedFileError(path, MISSING)


def verify_file(storage: Storage, path: str, size: int) -> None:
    """Verify the checksum of the lake's file `path`, which should have `size` bytes.

    Raises:
        DamagedFileError: The file is damaged or missing.
        RetryError: The storage failed.
    """
    filesystem = storage.filesystem()
    if filesystem is None:
        verify_local_file(storage, path, storage.location(path))
        return

    def download_and_verify() -> None:
        with filesystem.open_input_file(storage.location(path).partition("://")[2]) as file:
            _verify_content(file, path, _DOWNLOAD_BYTES)

    with _translate_errors(storage, path):
        # A small file takes one request this way, and three through the file system.
        if size <= _DOWNLOAD_BYTES and (content := storage.read(path)) is not None:
            _verify_content(pa.BufferReader(content), path, _LOCAL_READ_BYTES)
        else:
            retry_read(download_and_verify)


def verify_local_file(storage: Storage, path: str, local_path: str) -> bool:
    """Like `verify_file()`, for the file or its download at `local_path`. Return False if it has no checksum."""
    with _translate_errors(storage, path), pa.OSFile(local_path) as file:
        return _verify_content(file, path, _LOCAL_READ_BYTES)


@contextmanager
def _translate_errors(storage: Storage, path: str) -> Iterator[None]:
    try:
        yield
    except FileNotFoundError:
        raise build_missing_error(storage, path) from None
    except OSError as error:
        raise to_retry_error(error, f"reading {path}") from error


def _verify_content(file: pa.NativeFile, path: str, read_bytes: int) -> bool:
    tail_start = max(0, file.size() - _TAIL_BYTES)
    tail = file.read_at(_TAIL_BYTES, tail_start)
    if len(tail) < _TRAILER_BYTES or not tail.endswith(b"PAR1"):
        raise DamagedFileError(path, "does not end like a Parquet file")

    before, label, after = tail.rpartition(_build_label(path))
    if not label:
        if _has_checksum_key(file, path):
            raise DamagedFileError(path, "has the checksum of another file")
        return False

    crc = 0
    for offset in range(0, tail_start, read_bytes):
        crc = zlib.crc32(file.read_at(min(read_bytes, tail_start - offset), offset), crc)
    crc = zlib.crc32(before + label + _PLACEHOLDER + after[len(_PLACEHOLDER) :], crc)
    if not after.startswith(b"%08x" % crc):
        raise DamagedFileError(path, WRONG_CHECKSUM)
    return True


def _has_checksum_key(file: pa.NativeFile, path: str) -> bool:
    import pyarrow.parquet as pq

    # Parse the footer in memory, because pyarrow raises OSError both for damage and for an outage.
    footer_bytes = int.from_bytes(file.read_at(4, file.size() - _TRAILER_BYTES), "little") + _TRAILER_BYTES
    footer = file.read_at(footer_bytes, file.size() - footer_bytes) if footer_bytes <= file.size() else b""
    try:
        return _KEY in (pq.read_metadata(pa.BufferReader(footer)).metadata or {})
    except (OSError, pa.ArrowException, UnicodeDecodeError) as error:
        raise DamagedFileError(path, "has a damaged footer") from error
