"""The transaction log in storage: reading it into a state, adding to it, checkpoints, and cleaning behind them.

Adding a record, in this order:

1. read what others added, so that number N - 1 is applied; sync the folder if any of that is not known to be durable;
2. create N if absent; "exists" means that somebody else has N, unless the random id there is ours (a lost answer);
3. read the checkpoints again: if one covers N, a cleaner had removed the true N before, and ours is not in the log;
4. apply it to the state: the verdict says whether it counts.

**Delivery**: when `add` returns, the record is durable and everybody will apply it at its number. `kill -9` within it
leaves the record there or not; the state of whoever opens the lake next says which. **Bounds**: `add` tries
`TRIES_MAX` numbers before it raises RetryError; the state is read from the highest checkpoint, so that opening costs
that plus the records since. A machine whose clock is more than `CLOCK_AHEAD_S_MAX` ahead of the storage's adds nothing:
the log's time would go with it, and never come back."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.checkpoint import decode_checkpoint, due, encode_checkpoint
from lake.transaction_log.log_state import LogState, Parameters
from lake.transaction_log.records import RECORD_FORMAT, VERSION, Body, Lease, Record, decode_record, encode_record

__all__ = ["CLOCK_AHEAD_S_MAX", "TransactionLog"]

CLOCK_AHEAD_S_MAX = 600.0
"""Small beside the hour for which removed files are kept, large beside what a time server leaves."""

TRIES_MAX = 1000
_READS_MAX = 100


class TransactionLog:
    """One process's view of the log. Not thread-safe: the lake calls it under one lock."""

    def __init__(self, storage: Storage, parameters: Parameters, clock: Clock, writer: str) -> None:
        self._storage = storage
        self._parameters = parameters
        self._clock = clock
        self._writer = writer
        self._durable_through = 0
        self._checkpoint = 0
        self._trusted = 0
        self._clock_seen = 0, 0.0
        self.state = LogState(parameters)

    def refresh(self) -> LogState:
        """Apply every record that is in the log now; the state then."""
        if not self.state.number:
            self._load(self._checkpoints()[1])
        for _ in range(_READS_MAX):
            while (content := self._storage.read(paths.transaction_path(self.state.number + 1))) is not None:
                self.state.apply(decode_record(content, self.state.number + 1))
            # Records are cleaned away up to the last checkpoint but one. When that is above what we had trusted, a
            # missing number need not be the end, and one we read may be a late writer's, put into the cleaned range.
            cleaned, highest = self._checkpoints()
            if cleaned <= self._trusted:
                self._trusted = self.state.number
                self._checkpoint = max(self._checkpoint, highest)
                return self.state
            self._load(highest)
        raise RetryError("the transaction log is cleaned faster than it can be read; try again")

    def _checkpoints(self) -> tuple[int, int]:
        """The numbers of the last checkpoint but one, and of the last; 0: there is none."""
        numbers = paths.numbers_in(self._storage.list(paths.CHECKPOINTS))
        return (numbers[-2] if len(numbers) > 1 else 0), (numbers[-1] if numbers else 0)

    def _load(self, number: int) -> None:
        content = self._storage.read(paths.checkpoint_path(number)) if number else None
        if content is None:
            return  # cleaned away meanwhile: a higher one is there
        self.state = decode_checkpoint(content, number, self._parameters)
        if self.state.number != number:
            raise StopError(f"checkpoint {number} says that it is {self.state.number}; is this file in its place?")
        self._checkpoint = self._trusted = number
        self._durable_through = max(self._durable_through, number)

    def records(self) -> list[tuple[Record, str | None]]:
        """The records still in storage behind its lowest checkpoint, each with the reason if it does not count."""
        checkpoints = paths.numbers_in(self._storage.list(paths.CHECKPOINTS))
        reader = TransactionLog(self._storage, self._parameters, self._clock, self._writer)
        if checkpoints:
            reader._load(checkpoints[0])
        found = []
        while (content := self._storage.read(paths.transaction_path(reader.state.number + 1))) is not None:
            record = decode_record(content, reader.state.number + 1)
            found.append((record, reader.state.apply(record)))
        return found

    def sync(self) -> None:
        """Make every folded record durable, as whoever acts on one must."""
        if self._durable_through < self.state.number:
            number = self.state.number
            self._storage.sync(paths.TRANSACTIONS)
            self._durable_through = number

    def add(self, body: Callable[[LogState], Body | None], point: str) -> tuple[int, str | None] | None:
        """Add one record; its number and the verdict on it, or None when `body` no longer wants to.

        `body` is asked anew before each try, with the state up to the number before. `point` names the crash points.
        RetryError: it is not known whether the record is in the log; reading the log will tell. Or the clock of this
        machine is wrong.
        """
        identifier = paths.new_id()
        for _ in range(TRIES_MAX):
            with self._storage.turn(paths.TRANSACTIONS):
                self.refresh()
                self.sync()
                wanted = body(self.state)
                if wanted is None:
                    return None
                number = self.state.number + 1
                at_us = self.time_us() if isinstance(wanted, Lease) else self._clock.time_us()
                if at_us > self.state.clock_us + CLOCK_AHEAD_S_MAX * 1e6:
                    self._check_clock()
                record = Record(RECORD_FORMAT, VERSION, number, identifier, at_us, self._writer, wanted)
                if not self._create(record, point):
                    continue
            if self._checkpoints()[0] >= number:
                continue  # not in the log: everything up to that checkpoint was cleaned before we wrote
            return number, self._apply_own(record)
        raise RetryError(f"no free number in the transaction log within {TRIES_MAX} tries; other writers are faster")

    def time_us(self) -> int:
        """Now, by this machine's clock. Where that of the log is far ahead, since a clock was wrong once, by the log's:
        it goes on from where it was first seen here, and would stand for as long as it was wrong otherwise."""
        clock_us, own_us, now_s = self.state.clock_us, self._clock.time_us(), self._clock.monotonic_s()
        if clock_us <= own_us + CLOCK_AHEAD_S_MAX * 1e6:
            return own_us
        if self._clock_seen[0] != clock_us:
            self._clock_seen = clock_us, now_s
        return clock_us + round((now_s - self._clock_seen[1]) * 1e6)

    def _check_clock(self) -> None:
        """Nothing was added for a while, or this machine is wrong: then files that readers need would be deleted now,
        and those that are removed later never."""
        ahead_s = self._storage.clock_ahead_s()
        if ahead_s > CLOCK_AHEAD_S_MAX:
            now = datetime.now(UTC)
            raise RetryError(
                f"the clock of this machine says {now:%Y-%m-%d %H:%M:%S}Z, that of the lake's storage "
                f"{now - timedelta(seconds=ahead_s):%Y-%m-%d %H:%M:%S}Z; set this machine's clock (`timedatectl` tells "
                f"about it): nothing is written to the lake while it is more than {CLOCK_AHEAD_S_MAX:.0f} s ahead"
            )

    def _create(self, record: Record, point: str) -> bool:
        """Whether the log has `record` at its number: created now, or by an attempt whose answer was lost."""
        path = paths.transaction_path(record.number)
        if self._storage.create(path, encode_record(record), point):
            self._durable_through = record.number
            return True
        content = self._storage.read(path)
        return content is not None and decode_record(content, record.number).id == record.id

    def _apply_own(self, record: Record) -> str | None:
        assert record.number == self.state.number + 1
        self._trusted = record.number
        return self.state.apply(record)

    def checkpoint_if_due(self) -> bool:
        """Write a checkpoint and clean behind the one before it, if enough records came since; whether it did."""
        if not due(self.state, self._checkpoint):
            return False
        self.sync()
        number = self.state.number
        path = paths.checkpoint_path(number)
        if not self._storage.create(path, encode_checkpoint(self.state), "lake.checkpoint"):
            self._storage.sync(paths.CHECKPOINTS)
        self._checkpoint = number
        self._clean()
        return True

    def _clean(self) -> None:
        """Unlink what lies below the last checkpoint but one, which stays for readers that have just chosen it."""
        checkpoints = paths.numbers_in(self._storage.list(paths.CHECKPOINTS))
        if len(checkpoints) < 2:
            return
        through = checkpoints[-2]
        for number in paths.numbers_in(self._storage.list(paths.TRANSACTIONS)):
            if number <= through:
                crash_point("lake.clean.before_unlink")
                self._storage.delete(paths.transaction_path(number))
        for number in checkpoints[:-2]:
            self._storage.delete(paths.checkpoint_path(number))
