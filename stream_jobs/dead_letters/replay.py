"""Replays dead letters: their rows are written and the letters go, in one transaction of the lake.

**Delivery**: each once, also when two replay at once or one is killed: whoever removes a letter first has written its
rows, the other finds it gone. What cannot be written stays as it is. **Bounds**: `LETTERS_MAX`, and about `BYTES_MAX`
of payloads, in a transaction.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from edgewater.errors import RejectError
from edgewater.limits import MIB
from edgewater.protocol.wire import Header
from lake.api import Lake
from lake.dead_letters.search import PLACE_IN_LOG
from lake.query.result import Result
from lake.user_transactions.transaction import Transaction
from stream_jobs.jobs.append_buffer import joined
from stream_jobs.worker.dead_letter_rows import DEAD_LETTERS

from .decode import Letter, Replay, Written

__all__ = ["Begin", "Outcome", "replay"]

LETTERS_MAX = 1000
BYTES_MAX = 32 * MIB

Begin = Callable[[Written], Replay]
"""Makes the `Replay` of a transaction."""
_KEY = f"md5(concat_ws('/', {PLACE_IN_LOG}, coalesce(device, ''), coalesce(job, ''), reason))"
"""Tells letters of one place apart, also when some of them have gone: their ids (#2, #3) move up then."""


class _Reader(Protocol):
    """A snapshot, or a transaction that began with one."""

    def query(self, sql: str, parameters: Sequence[object] | None = None) -> Result: ...


@dataclass(slots=True)
class Outcome:
    """What became of letters: how many were written, or had been written before, or went while they were replayed; (id,
    reason) of those that stay; and how many rows each table got."""

    written: int = 0
    known: int = 0
    gone: int = 0
    left: list[tuple[str, str]] = field(default_factory=list)
    tables: Counter[str] = field(default_factory=Counter)

    def add(self, other: Outcome) -> None:
        """Those of another transaction."""
        self.written += other.written
        self.known += other.known
        self.gone += other.gone
        self.left += other.left
        self.tables += other.tables


def replay(lake: Lake, letters: Sequence[Mapping[str, Any]], begin: Begin, *, dry_run: bool = False) -> Outcome:
    """Write what `letters` (as `lake.dead_letters` lists them) become; with `dry_run` say only what would."""
    total = Outcome()
    for part in _parts(letters):
        total.add(_become(lake, lake.snapshot(), part, begin)[0] if dry_run else _write(lake, part, begin))
    return total


def _parts(letters: Sequence[Mapping[str, Any]]) -> Iterator[list[Mapping[str, Any]]]:
    part: list[Mapping[str, Any]] = []
    size = 0
    for letter in letters:
        payload_bytes = letter["payload_bytes"] or 0
        if part and (len(part) == LETTERS_MAX or size + payload_bytes > BYTES_MAX):
            yield part
            part, size = [], 0
        part.append(letter)
        size += payload_bytes
    if part:
        yield part


def _write(lake: Lake, letters: Sequence[Mapping[str, Any]], begin: Begin) -> Outcome:
    outcome = Outcome()

    def work(transaction: Transaction) -> None:
        nonlocal outcome
        outcome, found, done = _become(lake, transaction, letters, begin)
        for table, parts in found.appends.tables.items():
            transaction.append(table, joined(parts))
        if done:
            transaction.delete(DEAD_LETTERS, f"list_contains(?, {_KEY})", [done])

    lake.transact(work)
    return outcome


def _become(
    lake: Lake, reader: _Reader, letters: Sequence[Mapping[str, Any]], begin: Begin
) -> tuple[Outcome, Replay, list[str]]:
    """What the letters become, and the keys of those that may go then."""
    tables = lake.snapshot().tables

    def written(table: str, header: Header) -> bool:
        if table not in tables:
            return False
        sql = f'SELECT 1 FROM "{table}" WHERE device = ? AND epoch = ? AND seq = ? LIMIT 1'  # noqa: S608 - a checked name
        return len(reader.query(sql, [header.device, header.epoch, header.seq_last])) > 0

    outcome, found, done = Outcome(), begin(written), []
    there = _read(reader, letters)
    for listed in letters:
        if (read := there.get(_name(listed))) is None:
            outcome.gone += 1
            continue
        key, letter = read
        try:
            rows = found.add(letter)
        except RejectError as error:
            outcome.left.append((listed["id"], str(error)))
            continue
        done.append(key)
        outcome.written += rows > 0
        outcome.known += rows == 0
    for table, parts in found.appends.tables.items():
        outcome.tables[table] += sum(part.num_rows for part in parts)
    return outcome, found, done


def _name(letter: Mapping[str, Any]) -> tuple[Any, ...]:
    return tuple(letter[name] for name in ("topic", "partition", "offset", "device", "job", "reason"))


def _read(reader: _Reader, letters: Sequence[Mapping[str, Any]]) -> dict[tuple[Any, ...], tuple[str, Letter]]:
    """The letters that are still there, each with its key."""
    places = ["/".join(str(part) for part in _name(letter)[:3] if part is not None) for letter in letters]
    rows = reader.query(
        f'SELECT {_KEY} AS key, payload, reason, topic, "partition", "offset", device, job, '  # noqa: S608 - constants
        f"epoch_us(received_at) AS received_at_us FROM dead_letters WHERE list_contains(?, {PLACE_IN_LOG})",
        [places],
    )
    found = {}
    for row in rows.arrow().to_pylist():
        key, payload = row.pop("key"), row.pop("payload")
        name = _name(row)
        del row["device"]
        found[name] = key, Letter(payload=payload or b"", **row)
    return found
