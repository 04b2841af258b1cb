"""Replay dead letters: write their rows and delete them in the same transaction.

Guarantees: each dead letter is replayed once, even if two replays run concurrently or one is killed. The replay that
deletes a dead letter has also written its rows, and the other finds it gone. Dead letters that still fail are left
unchanged. If only a part of a third-party message still fails, the same transaction adds a dead letter for that part.
A killed mapping may have left two letters for one Kafka record. Replaying either stores it once, and deletes both.

Limits: a transaction covers at most LETTERS_MAX dead letters and about BYTES_MAX of payloads.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from edgewater.errors import RejectError
from edgewater.limits import MIB
from edgewater.protocol.dead_letter_records import RecordOrigin
from edgewater.protocol.streams import READINGS
from lake.api import Lake
from lake.dead_letters.search import LOG_POSITION_SQL
from lake.query.result import Result
from lake.snapshot import unwrap_snapshot
from lake.tables.minute_view import MINUTES
from lake.tables.schema import READINGS_1M
from lake.user_transactions.transaction import Transaction
from stream_jobs.jobs.append_buffer import concat_chunks
from stream_jobs.jobs.replayed_rows import date_replayed_rows
from stream_jobs.worker.rows.dead_letter_rows import DEAD_LETTERS

from .decode import BatchKey, DeadLetterConverter, FindWritten, StoredDeadLetter

LETTERS_MAX = 5000
BYTES_MAX = 32 * MIB

ConverterFactory = Callable[[FindWritten], DeadLetterConverter]
"""Creates the converter for one transaction."""
_STABLE_KEY_SQL = f"""md5(CASE WHEN source IS NULL
    THEN concat_ws('/', {LOG_POSITION_SQL}, coalesce(device, ''), coalesce(job, ''), reason, epoch_us(received_at))
    ELSE concat_ws('/', source, source_offset, epoch_us(source_ts), md5(source_key), md5(payload), reason)
END)"""
"""Distinguishes dead letters with the same location. Their ids cannot, because #2 and #3 shift when one is deleted.

The twin letters of a Kafka record have the same key.
"""


class _Queryable(Protocol):
    """A snapshot or a transaction."""

    def query(self, sql: str, parameters: Sequence[object] | None = None) -> Result: ...


@dataclass(slots=True)
class ReplayOutcome:
    """The result of a replay.

    Attributes:
        written: The number of dead letters whose rows were written.
        known: The number whose rows were already in the lake, or belong to erased devices.
        gone: The number that another process deleted during the replay.
        left: The id and the reason of each one that still fails, as a whole or in part.
        tables: The number of rows written to each table.
    """

    written: int = 0
    known: int = 0
    gone: int = 0
    left: list[tuple[str, str]] = field(default_factory=list)
    tables: Counter[str] = field(default_factory=Counter)

    def add(self, other: ReplayOutcome) -> None:
        """Add the outcome of another transaction."""
        self.written += other.written
        self.known += other.known
        self.gone += other.gone
        self.left += other.left
        self.tables += other.tables


def replay_dead_letters(
    lake: Lake,
    letters: Sequence[Mapping[str, Any]],
    create_converter: ConverterFactory,
    report_progress: Callable[[int], None],
    *,
    dry_run: bool = False,
) -> ReplayOutcome:
    """Replay `letters`, as listed by `lake.dead_letters.search`. With `dry_run`, only compute the outcome.

    After each transaction, `report_progress` gets the number of letters that are done.
    """
    done = 0
    total = ReplayOutcome()
    for chunk in _split_into_chunks(letters):
        total.add(
            _convert_chunk(lake, lake.snapshot(), chunk, create_converter)[0]
            if dry_run
            else _commit_chunk(lake, chunk, create_converter)
        )
        done += len(chunk)
        report_progress(done)
    return total


def _split_into_chunks(letters: Sequence[Mapping[str, Any]]) -> Iterator[list[Mapping[str, Any]]]:
    chunk: list[Mapping[str, Any]] = []
    size = 0
    for letter in letters:
        payload_bytes = letter["payload_bytes"] or 0
        if chunk and (len(chunk) == LETTERS_MAX or size + payload_bytes > BYTES_MAX):
            yield chunk
            chunk = []
            size = 0
        chunk.append(letter)
        size += payload_bytes
    if chunk:
        yield chunk


def _commit_chunk(
    lake: Lake, letters: Sequence[Mapping[str, Any]], create_converter: ConverterFactory
) -> ReplayOutcome:
    outcome = ReplayOutcome()

    def work(transaction: Transaction) -> None:
        nonlocal outcome
        outcome, converter, keys = _convert_chunk(lake, transaction, letters, create_converter)
        if keys:  # This comes first, so that it cannot delete the letters that take the place of these.
            transaction.delete(DEAD_LETTERS, f"list_contains(?, {_STABLE_KEY_SQL})", [keys])
        catalog = unwrap_snapshot(lake.snapshot()).catalog
        for table, parts in converter.appends.tables.items():
            if table != MINUTES or not unwrap_snapshot(lake.snapshot()).minutes_are_view:
                transaction.append(
                    table, date_replayed_rows(catalog, table, concat_chunks(parts), time.time_ns() // 1000)
                )
        if READINGS in converter.appends.tables:
            # The converter has the minutes, except those that an earlier release has counted. Writing the table keeps
            # the transaction from counting them again.
            transaction.append(MINUTES, READINGS_1M.empty_table())

    lake.transact(work)
    return outcome


def _convert_chunk(
    lake: Lake, reader: _Queryable, letters: Sequence[Mapping[str, Any]], create_converter: ConverterFactory
) -> tuple[ReplayOutcome, DeadLetterConverter, list[str]]:
    """Return the outcome, the converter that holds the rows, and the keys of the dead letters to delete."""
    tables = lake.snapshot().tables

    def find_written(stream: str, batches: set[BatchKey]) -> set[BatchKey]:
        return _find_written(reader, stream.lower(), batches) if stream.lower() in tables else set()

    stored = _fetch_remaining(reader, letters)
    found = [(listed["id"], *stored[identity]) for listed in letters if (identity := _get_identity(listed)) in stored]
    outcome = ReplayOutcome(gone=len(letters) - len(found))
    converter = create_converter(find_written)
    distinct = {key: letter for _, key, letter in found}
    results = dict(zip(distinct, converter.convert([*distinct.values()]), strict=True))

    keys: set[str] = set()
    for letter_id, key, _ in found:
        result = results[key]
        if isinstance(result, RejectError):
            outcome.left.append((letter_id, str(result)))
            continue
        if key in keys:
            outcome.known += 1  # Its twin has the rows.
            continue
        keys.add(key)
        outcome.written += result.rows > 0
        outcome.known += result.rows == 0
        if result.remaining:
            outcome.left.append((letter_id, f"all but a part of it is replayed: {result.remaining[0]}"))

    for table, parts in converter.appends.tables.items():
        if table != DEAD_LETTERS:
            outcome.tables[table] += sum(part.num_rows for part in parts)
    return outcome, converter, sorted(keys)


def _find_written(reader: _Queryable, table: str, batches: set[BatchKey]) -> set[BatchKey]:
    devices, epochs, seqs = map(list, zip(*batches, strict=True))
    rows = reader.query(
        f'SELECT DISTINCT device, epoch, seq FROM "{table}" '  # noqa: S608 - a checked name
        "WHERE device BETWEEN ? AND ? AND epoch BETWEEN ? AND ? AND (epoch, seq) IN (SELECT unnest(?), unnest(?))",
        [min(devices), max(devices), min(epochs), max(epochs), epochs, seqs],
    )
    return batches.intersection((row["device"], row["epoch"], row["seq"]) for row in rows.dicts())


def _get_identity(letter: Mapping[str, Any]) -> tuple[Any, ...]:
    # A new log uses the same offsets again, so only the time tells its dead letters from those of the old one.
    return tuple(letter[name] for name in ("topic", "partition", "offset", "device", "job", "reason", "received_at"))


def _fetch_remaining(
    reader: _Queryable, letters: Sequence[Mapping[str, Any]]
) -> dict[tuple[Any, ...], tuple[str, StoredDeadLetter]]:
    """Return those of the dead letters that still exist, each with its stable key and its payload."""
    locations = ["/".join(str(part) for part in _get_identity(letter)[:3] if part is not None) for letter in letters]
    rows = reader.query(
        f'SELECT {_STABLE_KEY_SQL} AS key, payload, reason, topic, "partition", "offset", device, job, '  # noqa: S608 - constants
        "received_at, epoch_us(received_at) AS received_at_us, "
        "source, source_offset, source_key, epoch_us(source_ts) AS source_us "
        f"FROM dead_letters WHERE {LOG_POSITION_SQL} IN (SELECT unnest(?))",
        [locations],
    )
    remaining = {}
    for row in rows.arrow().to_pylist():
        key = row.pop("key")
        payload = row.pop("payload")
        identity = _get_identity(row)
        del row["device"], row["received_at"]
        source, *details = (row.pop(name) for name in ("source", "source_offset", "source_key", "source_us"))
        origin = None if source is None else RecordOrigin(source, *details)
        remaining[identity] = key, StoredDeadLetter(payload=payload or b"", origin=origin, **row)
    return remaining
