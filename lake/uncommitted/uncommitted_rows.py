"""Make the rows that a worker has not committed yet visible to readers.

A transaction costs about twenty disk flushes, so a worker with little traffic commits only every few minutes. In
between, it writes the rows and position updates of its next transaction to `held/<holder>-<number>.rows`. It writes a
new file whenever a few rows arrive, without syncing it. Readers include a file only if its position updates continue
from the published snapshot. Once the transaction is published, they no longer do, and the rows come from the tables'
own files. The results of stateful steps wait in the same way.

Guarantees: a reader that reads these files first and the transaction log second sees each row exactly once, and never
loses a row that it saw before. Any process may commit the rows (`Commits.flush_uncommitted()`) in order to change them;
the worker then finds that its positions have advanced. A power loss may destroy the files, and their rows are then read
from the message log again.

Limits: a file has at most `UNCOMMITTED_BYTES_MAX` of rows and job state. If a worker adds rows while another process
commits its previous file, the added rows disappear for a few seconds, until the worker has read them again.
"""

import re
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec
import pyarrow as pa

from edgewater.errors import StopError
from edgewater.limits import MIB
from edgewater.protocol.streams import MINUTES, READINGS
from lake.stores import paths
from lake.stores.storage import Storage, to_retry_error
from lake.tables.aggregate import lacks_minutes, partials_from
from lake.tables.schema import arrow_schema, conform_rows
from lake.tables.staging import PositionUpdate
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import VERSION, Column, Decision, decode_checksummed, encode_checksummed

UNCOMMITTED_BYTES_MAX = MIB
_FORMAT = "edgewater-held-rows"
_FILE_NAME = re.compile(r"((?:step-)?[0-9a-f]{32})-(\d{1,18})\.rows")
_READ_ATTEMPTS = 5
_GRACE_PERIOD_S = 60.0
# With so few rows, waking a thread for each column costs more than its compression.
_WRITE_OPTIONS = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
_READ_OPTIONS = pa.ipc.IpcReadOptions(use_threads=False)


class _FileHeader(msgspec.Struct, frozen=True):
    format: str
    version: int
    at_us: int
    links: tuple[PositionUpdate, ...]
    sizes: dict[str, int]
    rows_crc32: int


class _EncodedTables(Mapping[str, pa.Table]):
    """Decodes each table when it is first used. Most readers of a snapshot need one table or none.

    A file usually has readings but not their minutes. They are computed here, for whoever reads or commits the stored
    table `readings_1m`.
    """

    def __init__(self, streams: Mapping[str, pa.Buffer]) -> None:
        self._streams = streams
        self._names = [*streams, MINUTES] if lacks_minutes(streams) else [*streams]
        self._decoded: dict[str, pa.Table] = {}

    def __getitem__(self, table: str) -> pa.Table:
        if table not in self._decoded:
            self._decoded[table] = self._decode(table)
        return self._decoded[table]

    def _decode(self, table: str) -> pa.Table:
        if table == MINUTES and lacks_minutes(self._streams):
            return partials_from(self[READINGS])
        return pa.ipc.open_stream(self._streams[table], options=_READ_OPTIONS).read_all()

    def __contains__(self, table: object) -> bool:
        return table in self._names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class UncommittedBatch(msgspec.Struct, frozen=True):
    """The content of a worker's next transaction: its position updates and its rows by table, as written at `at_us`."""

    name: str
    at_us: int
    links: tuple[PositionUpdate, ...]
    tables: Mapping[str, pa.Table]

    @property
    def position_keys(self) -> set[tuple[str, int]]:
        """The (job, partition) pairs whose positions the batch advances."""
        return {(link.job, link.partition) for link in self.links}

    def continues_from(self, transactions: Mapping[tuple[str, int], int]) -> bool:
        """Return True if the batch was built on `transactions`, the last transaction of each (job, partition)."""
        return all(transactions.get((link.job, link.partition), 0) == link.origin_transaction for link in self.links)


class UncommittedRowStore:
    """Reads the uncommitted rows of all workers, and writes those of one handle.

    Each write replaces the previous one.
    """

    def __init__(self, storage: Storage, holder: str) -> None:
        self._storage = storage
        self._holder = holder
        self._number = 0
        self.file_name: str | None = None
        """The name of the file that was written last, unless it has been deleted."""
        self._cache: dict[str, UncommittedBatch] = {}

    def write(self, tables: Mapping[str, pa.Table], links: Sequence[PositionUpdate], at_us: int) -> None:
        """Make `tables` visible to readers in place of the previous write. Raise RetryError if the storage fails."""
        parts = {name: encode_arrow_stream(rows) for name, rows in tables.items()}
        content = b"".join(parts.values())
        sizes = {name: len(part) for name, part in parts.items()}
        head = _FileHeader(_FORMAT, VERSION, at_us, tuple(links), sizes, zlib.crc32(content))
        file_name = f"{self._holder}-{self._number + 1}.rows"
        path = f"{paths.HELD}/{file_name}"
        try:
            with self._storage.open_output(path) as output:
                output.write(encode_checksummed(head) + content)
        except OSError as error:
            self._storage.delete(path)
            raise to_retry_error(error, f"writing {path}") from error
        self._number += 1
        self.delete_own()
        self.file_name = file_name

    def delete_own(self) -> None:
        """Delete the file that was written last."""
        if self.file_name is not None:
            self._storage.delete(f"{paths.HELD}/{self.file_name}")
            self.file_name = None

    def read(self, listed: Sequence[str] | None = None) -> list[UncommittedBatch]:
        """Return the latest batch of each worker.

        Pass the folder's file names as `listed` if they are already known.
        """
        cache = self._cache
        if listed is not None and cache.keys() == set(listed):
            return [*cache.values()]

        by_holder: dict[str, UncommittedBatch] = {}
        for _ in range(_READ_ATTEMPTS):
            by_holder = {}
            file_names = self._storage.list(paths.HELD) if listed is None else listed
            matches = [match for name in file_names if (match := _FILE_NAME.fullmatch(name))]
            listed = None
            for match in sorted(matches, key=lambda match: -int(match[2])):
                if match[1] not in by_holder and (batch := self._load_batch(match[0])) is not None:
                    by_holder[match[1]] = batch
            if len(by_holder) == len({match[1] for match in matches}):
                break  # Otherwise a file was replaced after the listing, or is only half written.
        self._cache = {batch.name: batch for batch in by_holder.values()}
        return [*by_holder.values()]

    def _load_batch(self, name: str) -> UncommittedBatch | None:
        if (batch := self._cache.get(name)) is not None:  # Another thread may replace the cache at any time.
            return batch
        content = self._storage.read(f"{paths.HELD}/{name}")
        return None if content is None else _decode_batch(name, content)

    def select_visible(self, batches: Iterable[UncommittedBatch], log_state: LogState) -> list[UncommittedBatch]:
        """Return the batches that continue from the published snapshot. Of two for the same position, the newer one
        wins.
        """
        transactions = {key: chain.transaction for key, chain in log_state.chains.items()}
        for record in reversed(log_state.pending.values()):
            assert isinstance(record.body, Decision), "only decisions are pending"
            transactions.update({(link.job, link.partition): link.origin for link in record.body.links})
        visible: list[UncommittedBatch] = []
        covered: set[tuple[str, int]] = set()
        for batch in sorted(batches, key=lambda batch: -batch.at_us):
            if batch.continues_from(transactions) and not covered & batch.position_keys:
                covered |= batch.position_keys
                visible.append(batch)
        return visible

    def can_commit(self, batch: UncommittedBatch, log_state: LogState) -> bool:
        """Return True if `batch` continues from the latest committed positions."""
        return batch.continues_from({key: chain.transaction for key, chain in log_state.chains.items()})

    def delete_obsolete(self, names: Iterable[str], visible: Iterable[UncommittedBatch]) -> None:
        """Delete those of other workers' files that are superseded, or that a power loss has truncated.

        List `names` first, then read the files, and then the transaction log that decides which are `visible`.
        In any other order, a file that was written in between would look superseded.
        """
        needed = {batch.name for batch in visible}
        for name in names:
            if name in needed or name.startswith(self._holder):
                continue
            # Only its age tells a truncated file from one that is being written.
            path = f"{paths.HELD}/{name}"
            if self._storage.age_s(path) > _GRACE_PERIOD_S:
                self._storage.delete(path)


def encode_arrow_stream(rows: pa.Table) -> bytes:
    """Encode `rows` as a compressed Arrow IPC stream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema, options=_WRITE_OPTIONS) as writer:
        writer.write_table(rows.unify_dictionaries().combine_chunks())
    content: bytes = sink.getvalue().to_pybytes()
    return content


def _decode_batch(name: str, content: bytes) -> UncommittedBatch | None:
    """Decode a file, or return None if it is incomplete or in a newer format.

    The rows of such a file become visible when their transaction is published.
    """
    line, _, payload = content.partition(b"\n")
    try:
        head = decode_checksummed(line + b"\n", _FORMAT, _FileHeader, name)
    except StopError:
        return None
    if zlib.crc32(payload) != head.rows_crc32:
        return None

    streams = {}
    offset = 0
    for table, size in head.sizes.items():
        streams[table] = pa.py_buffer(payload[offset : offset + size])
        offset += size
    return UncommittedBatch(name, head.at_us, head.links, _EncodedTables(streams))


def collect_uncommitted_rows(
    batches: Iterable[UncommittedBatch], table: str, columns: tuple[Column, ...]
) -> pa.Table | None:
    """Return the rows of `table` in all batches, conformed to `columns`, or None if there are none."""
    parts = [_conform(batch.tables[table], table, columns) for batch in batches if table in batch.tables]
    rows = pa.concat_tables(parts) if parts else None
    return rows if rows is not None and rows.num_rows else None


def _conform(rows: pa.Table, table: str, columns: tuple[Column, ...]) -> pa.Table:
    """Return `rows` with the table's schema. Usually they differ from it only by their dictionaries."""
    schema = arrow_schema(columns)
    types = [field.type.value_type if pa.types.is_dictionary(field.type) else field.type for field in rows.schema]
    if rows.column_names != schema.names or types != schema.types:
        rows = conform_rows(rows, columns, table)
    return pa.Table.from_arrays(rows.columns, schema=schema)  # This casts only the columns whose type differs.


def find_appended_rows(earlier: pa.Table | None, rows: pa.Table) -> pa.Table | None:
    """Return the uncommitted `rows` that follow the `earlier` ones, or None if they do not start with exactly those."""
    if earlier is None:
        return rows
    return rows.slice(earlier.num_rows) if rows.slice(0, earlier.num_rows).equals(earlier) else None
