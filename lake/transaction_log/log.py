"""The transaction log in storage: read it into a state, append records, write checkpoints and delete old records.

Appending record N takes these steps:

1. Read other writers' records up to N - 1. Sync the folder unless all of them are known to be durable.
2. Create N if it is absent. If it exists, another writer has taken the number, unless it has our random id, which means
that the response to our own attempt was lost.
3. List the checkpoints again. If N is in the range that has been cleaned, the real N was deleted earlier and our record
is not part of the log.
4. Apply the record to the state, which accepts or rejects it.

Guarantees: when `add()` returns, the record is durable and every process will apply it at that number. After `kill -9`
inside `add()`, the record either exists or does not, and the next process to open the lake sees which. A machine whose
clock is more than `CLOCK_AHEAD_S_MAX` ahead of the storage's appends nothing, because it would expire the snapshots
that other machines read.

Limits: `add()` tries `ATTEMPTS_MAX` numbers before it raises RetryError. Opening reads the highest checkpoint and the
records after it.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from edgewater.errors import RetryError, StopError
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from lake.stores import paths
from lake.stores.storage import Storage
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint, is_checkpoint_due
from lake.transaction_log.clock_jumps import ClockHistory, Uptime
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import (
    RECORD_FORMAT,
    Lease,
    Record,
    RecordBody,
    choose_record_version,
    decode_record,
    encode_record,
)

CLOCK_AHEAD_S_MAX = 600.0
"""This is small compared with the hour for which removed files are retained, and large compared with NTP's error."""

ATTEMPTS_MAX = 1000
_READS_MAX = 100


class TransactionLog:
    """One process's view of the transaction log. It is not thread-safe; the coordinator calls it under a lock."""

    def __init__(self, storage: Storage, parameters: LakeParameters, clock: Clock, writer: str) -> None:
        self._storage = storage
        self._parameters = parameters
        self._clock = clock
        self._writer = writer
        self._durable_through = 0
        self._checkpoint = 0
        self._trusted = 0
        """The number up to which the applied records are known to be part of the log (see `refresh()`)."""
        self._clock_seen = 0, 0.0
        self._uptime = Uptime(clock)
        self.state = LogState(parameters)

    def refresh(self) -> LogState:
        """Apply all records that are in the log now, and return the resulting state."""
        if not self.state.number:
            _, highest = self._checkpoints()
            self._load(highest)

        for _ in range(_READS_MAX):
            while (content := self._storage.read(paths.transaction_path(self.state.number + 1))) is not None:
                self.state.apply(decode_record(content, self.state.number + 1))

            # Records are deleted up to the second-newest checkpoint. If that lies above the last record we trusted, a
            # missing number may not be the end of the log, and a record that we read may have been put into the deleted
            # range by a slow writer.
            cleaned, highest = self._checkpoints()
            if cleaned <= self._trusted:
                self._trusted = self.state.number
                self._checkpoint = max(self._checkpoint, highest)
                return self.state
            self._load(highest)
        raise RetryError("the transaction log is cleaned faster than it can be read; try again")

    def poll(self) -> LogState:
        """Return a state that may lack the latest records, if that saves requests (see `object_store_log.py`)."""
        return self.refresh()

    def set_urgent(self, is_urgent: bool) -> None:
        """Say whether `poll()` must show other machines' records within seconds. In a directory, it always does."""

    def confirm(self) -> None:
        """Apply the records that `poll()` may have left out."""

    def is_recent(self) -> bool:
        """Return True if reading is costly, and the state was complete a moment ago."""
        return False

    def announce(self) -> None:
        """Tell the processes on this machine that use `poll()` about the records that were appended."""

    def _checkpoints(self) -> tuple[int, int]:
        """Return the numbers of the second-newest and the newest checkpoint, with 0 for one that does not exist."""
        numbers = paths.parse_record_numbers(self._storage.list(paths.CHECKPOINTS))
        second_newest, newest = [0, 0, *numbers][-2:]
        return second_newest, newest

    def _load(self, number: int) -> None:
        content = self._storage.read(paths.checkpoint_path(number)) if number else None
        if content is None:
            return  # It was deleted in the meantime, so a newer one exists.

        self.state = decode_checkpoint(content, number, self._parameters)
        if self.state.number != number:
            raise StopError(f"checkpoint {number} says that it is {self.state.number}; is this file in its place?")
        self._checkpoint = self._trusted = number
        self._durable_through = max(self._durable_through, number)

    def records(self) -> list[tuple[Record, str | None]]:
        """Return the records after the oldest checkpoint, each with the reason if it was rejected."""
        checkpoints = paths.parse_record_numbers(self._storage.list(paths.CHECKPOINTS))
        reader = TransactionLog(self._storage, self._parameters, self._clock, self._writer)
        if checkpoints:
            reader._load(checkpoints[0])

        records = []
        while (content := self._storage.read(paths.transaction_path(reader.state.number + 1))) is not None:
            record = decode_record(content, reader.state.number + 1)
            records.append((record, reader.state.apply(record)))
        return records

    def sync(self) -> None:
        """Make all applied records durable. This is required before acting on any of them."""
        if self._durable_through < self.state.number:
            number = self.state.number
            self._storage.sync(paths.TRANSACTIONS)
            self._durable_through = number

    def add(self, body: Callable[[LogState], RecordBody | None], point: str) -> tuple[int, str | None] | None:
        """Append one record. Return its number and the reason if it was rejected, or None if `body` returns None.

        `body` is called before each attempt, with the state after the preceding record. `point` is the prefix of the
        crash points.

        Raises:
            RetryError: It is unknown whether the record was appended, which reading the log will show; or this
            machine's clock is wrong.
        """
        identifier = paths.new_id()
        for attempt in range(ATTEMPTS_MAX):
            with self._storage.queue_for_write(paths.TRANSACTIONS):
                # Not reading again is the same as a pause after step 1, which steps 2 and 3 allow for.
                skips_reading = attempt == 0 and self.is_recent()
                if not skips_reading:
                    self.refresh()
                self.sync()

                record_body = body(self.state)
                if record_body is None:
                    if skips_reading:
                        continue  # `body` may have declined because of an outdated state.
                    return None

                number = self.state.number + 1
                record = self._build_record(number, identifier, record_body)
                if not self._create(record, point):
                    continue

            if self._checkpoints()[0] >= number:
                continue  # Our record is not in the log: this range had been cleaned before we wrote it.
            return number, self._apply_own(record)
        raise RetryError(f"no free number in the transaction log within {ATTEMPTS_MAX} tries; other writers are faster")

    def _build_record(self, number: int, identifier: str, body: RecordBody) -> Record:
        """Return the record with the current time. Raise RetryError if this machine's clock is far ahead."""
        at_us = self.time_us() if isinstance(body, Lease) else self._clock.time_us()
        if at_us > self.state.clock_us + CLOCK_AHEAD_S_MAX * 1e6:
            self._check_clock()

        version = choose_record_version(body)
        witnessed = self._uptime.has_witnessed(self.state.clock_history.latest_us, at_us)
        return Record(RECORD_FORMAT, version, number, identifier, at_us, self._writer, body, witnessed)

    def assess_clock(self, now_us: int) -> ClockHistory:
        """Return the clock's history as it would be after a record at `now_us`."""
        history = self.state.clock_history
        return history.observe(now_us, is_witnessed=self._uptime.has_witnessed(history.latest_us, now_us))

    def time_us(self) -> int:
        """Return the current time by this machine's clock, or by the log's clock if that is far ahead.

        The log's clock is far ahead if some writer's clock was once wrong. Time then advances from the value first seen
        here, because the log's clock would otherwise stand still until real time caught up.
        """
        clock_us = self.state.clock_us
        own_us = self._clock.time_us()
        now_s = self._clock.monotonic_s()
        if clock_us <= own_us + CLOCK_AHEAD_S_MAX * 1e6:
            return own_us

        seen_us, seen_at_s = self._clock_seen
        if seen_us != clock_us:
            self._clock_seen = clock_us, now_s
            return clock_us
        return clock_us + round((now_s - seen_at_s) * 1e6)

    def _check_clock(self) -> None:
        """Raise RetryError if this machine's clock is far ahead of the storage's.

        A jump in time means either that the lake was idle or that this clock is wrong. With a wrong clock, files that
        readers need would be deleted now, and files removed later would never be deleted.
        """
        ahead_s = self._storage.clock_ahead_s()
        if ahead_s > CLOCK_AHEAD_S_MAX:
            now = datetime.now(UTC)
            raise RetryError(
                f"the clock of this machine says {now:%Y-%m-%d %H:%M:%S}Z, that of the lake's storage "
                f"{now - timedelta(seconds=ahead_s):%Y-%m-%d %H:%M:%S}Z; set this machine's clock (`timedatectl` tells "
                f"about it): nothing is written to the lake while it is more than {CLOCK_AHEAD_S_MAX:.0f} s ahead"
            )

    def _create(self, record: Record, point: str) -> bool:
        """Return True if the log has `record` at its number, from this attempt or from one whose response was lost."""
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
        """Write a checkpoint and delete old records, if enough records were added since the last. Return True if it
        did.
        """
        if not is_checkpoint_due(self.state, self._checkpoint):
            return False
        self.write_checkpoint()
        return True

    def write_checkpoint(self) -> None:
        """Write a checkpoint, and delete the records up to the previous one."""
        self.sync()
        number = self.state.number
        path = paths.checkpoint_path(number)
        if not self._storage.create(path, encode_checkpoint(self.state), "lake.checkpoint"):
            # Another process has written it. Its name must be durable before any record is deleted.
            self._storage.sync(paths.CHECKPOINTS)
        self._checkpoint = number
        self._delete_old_records()

    def _delete_old_records(self) -> None:
        """Delete everything below the second-newest checkpoint, which stays for readers that have just selected it."""
        checkpoints = paths.parse_record_numbers(self._storage.list(paths.CHECKPOINTS))
        if len(checkpoints) < 2:
            return

        through = checkpoints[-2]
        numbers = paths.parse_record_numbers(self._storage.list(paths.TRANSACTIONS))
        self._delete_records([paths.transaction_path(number) for number in numbers if number <= through])
        for number in checkpoints[:-2]:
            self._storage.delete(paths.checkpoint_path(number))

    def _delete_records(self, record_paths: list[str]) -> None:
        for path in record_paths:
            crash_point("lake.clean.before_unlink")
            self._storage.delete(path)
