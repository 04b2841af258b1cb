"""The invariants that are checked after every event, on every snapshot and at the end of a run.

`oracle` independently deduplicates the complete Kafka log, and `reference` replays the lake's records, so the checks
need not repeat the product's logic. Every accepted row must be in the lake once, in its device's order. No seq may have
two contents, and no batch may be trimmed before it is durable in Kafka. The tables of a snapshot must be consistent.

A failed check raises `ViolationError`, which the product never catches.
"""

import functools
import json
from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NoReturn

from edgewater.protocol import wire
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import Header, Kind
from lake.stores import paths
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision, Publication, decode_record
from stream_jobs.checkpoints.restore import try_decode_header
from tests.simulation.lake_transaction.delta_table import added_by, state_of

from .devices import values_of
from .workers import PARAMETERS

if TYPE_CHECKING:
    from .bridges import Bridge
    from .devices import Device
    from .world import World

Seq = tuple[str, int, int]
"""Device, epoch, seq."""


class ViolationError(BaseException):
    """A promise is broken; nothing in the product may catch this."""


@functools.lru_cache(4096)
def _decoded(content: bytes) -> list[Any]:
    found: list[Any] = json.loads(content)
    return found


def _seqs(header: Header | None) -> list[Seq]:
    """What a record brings: none for a marker, a close, and what has no header."""
    if header is None or header.kind not in (Kind.BATCH, Kind.SKIP):
        return []
    return [(header.device, header.epoch, seq) for seq in range(header.seq_first, header.seq_last + 1)]


class Checks:
    """Of one run."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.accepted: dict[int, str] = {}
        """Value of each batch that a function was told is safe, and the device."""
        self.rows: dict[int, int] = {}
        """The number of rows that were submitted with each value."""
        self.places: dict[int, dict[Seq, int]] = {}
        """For each value, its rows in each seq. There are several seqs if its batch was split."""
        self.values: dict[Seq, tuple[int, ...]] = {}
        """For each seq, the value of each row."""
        self._messages: dict[Seq, bytes] = {}
        self.excused: dict[int, str] = {}
        """Value -> why nobody promised it any more."""
        self.counted_expired = 0
        self.dropped_rows = 0
        self.alarms: list[str] = []
        self.stops: list[str] = []
        table = world.log.tables()[0].partitions
        self.oracle = {number: PartitionDedup(number, table) for number in range(world.log.partitions)}
        self._states = {number: [dedup.to_bytes()] for number, dedup in self.oracle.items()}
        self._reached: dict[tuple[str, int], int] = {}
        self._deduplicated: dict[tuple[str, int], tuple[Any, int]] = {}
        self._stale: list[Any] = []
        """What bridges had folded when the log was truncated below it."""
        self.outcomes: dict[str, int] = {}
        # The lake
        self.history: list[bytes] = []
        self.reference = LogState(PARAMETERS)
        self._rows: dict[str, dict[int, list[Any]]] = {}
        """Table -> transaction -> its rows."""
        self.landed: dict[Seq, set[int]] = {}
        """For each seq, the indexes of its rows in the lake."""
        self.skipped: dict[tuple[str, int], list[tuple[int, int, str, int | None]]] = {}
        self.letters: set[Seq] = set()
        self.forgotten: set[Seq] = set()
        """What the log has of epochs that were forgotten before: rightly dead letters."""
        self._last_seq: dict[tuple[str, int], int] = {}
        self._pinned: list[tuple[int, dict[str, int], float]] = []
        self.snapshots = 0
        self.transactions = 0

    def violation(self, text: str) -> NoReturn:
        """Stop: `text` says which promise is broken."""
        raise ViolationError(text)

    # From processes

    def alarmed(self, name: str, text: str) -> None:
        """A worker tells people something."""
        self._world.note("%s ALERT %s", name, text)
        self.alarms.append(text)

    def stopped(self, name: str, text: str) -> None:
        """A process ended since a person has to act, which here nobody should; but it may have waited too long."""
        self._world.note("%s stops: %s", name, text)
        if "could not be restored within" not in text:
            self.violation(f"{name} stops: {text}")
        self.stops.append(text)

    def numbered(self, message: bytes) -> tuple[int, ...]:
        """Note a message that a device has committed or sent, and return the values of its rows."""
        header, body = wire.decode_header(message)
        if header.kind is not Kind.BATCH:
            return ()
        place = header.device, header.epoch, header.seq_first
        if self._messages.get(place) == message:
            return self.values[place]

        values = values_of(wire.decode_columns(header, body))
        if place in self.values:
            self.violation(f"{place} is used for two batches, {self.values[place][0]} and {values[0]}")
        self._messages[place], self.values[place] = message, values
        for value, rows in Counter(values).items():
            places = self.places.setdefault(value, {})
            places[place] = rows
            if sum(places.values()) > self.rows[value]:
                self.violation(f"batch {value} is doubled: it is in {list(places)}")
        return values

    def spooled(self, device: Device, messages: Iterable[bytes]) -> None:
        """A spool has committed these messages."""
        for message in messages:
            device.disk.committed.update(self.numbered(message))

    def excuse(self, values: Iterable[int], reason: str) -> None:
        """Allow the rows with these values to be lost."""
        for value in values:
            self.excused.setdefault(value, reason)

    def answered(self, device: Device, value: int, refused: str) -> None:
        """A function is told that its batch is safe."""
        if refused:
            self.violation(f"batch {value} of {device.label} is refused: {refused}")
        self._world.note("%s accepts %s", device.label, value)
        self.accepted[value] = device.name

    def trimmed(self, device: Device, epoch: int, acknowledged: int) -> None:
        """A spool has deleted what is at or below an acknowledgement."""
        self.dedup_log()
        reached = self._reached.get((device.name, epoch), 0)
        if acknowledged <= reached or any(dedup.is_expired(device.name, epoch) for dedup in self.oracle.values()):
            return
        self.violation(f"{device.label} trims epoch {epoch} up to {acknowledged}, the log has {reached} durably")

    # The log

    def dedup_log(self) -> None:
        """Apply what became durable."""
        for number, dedup in self.oracle.items():
            part = self._world.log.part(LOG_BATCHES, number)
            states = self._states[number]
            for record in part.records[len(states) - 1 : part.synced]:
                header, body = try_decode_header(record.value)
                verdict = dedup.apply(record.offset, record.append_time_ms, header, bytes(body))
                states.append(dedup.to_bytes())
                name = verdict.outcome.name
                if header is not None and header.kind in (Kind.OUT, Kind.IN):
                    name = f"{header.kind.name} {name}"
                self.outcomes[name] = self.outcomes.get(name, 0) + 1
                if header is not None and verdict.outcome is Outcome.EXPIRED:
                    self.forgotten.update(_seqs(header))
                if header is not None and verdict.outcome in (Outcome.ACCEPTED, Outcome.EXPIRED):
                    self._reached[header.device, header.epoch] = max(
                        header.seq_last, self._reached.get((header.device, header.epoch), 0)
                    )

    def bridge_dedups(self, bridge: Bridge) -> None:
        """Every bridge's dedup state is the log's at its offset."""
        if bridge.service is None:
            return
        if bridge.service._counters.lost_records and not self._world.rewound:
            self.violation(f"{bridge.name} reports batches as lost, and nobody lost any")
        self.dedup_log()
        for number in range(self._world.log.partitions):
            part = bridge.service._bridge_log.get_partition_state(number)
            if part is None or any(part is each for each in self._stale):
                continue
            offset = part.dedup.next_offset
            if self._deduplicated.get((bridge.name, number)) == (part, offset):
                continue
            self._deduplicated[bridge.name, number] = part, offset
            states = self._states[number]
            if offset >= len(states):
                self.violation(f"{bridge.name} folded partition {number} up to {offset}, durable is {len(states) - 1}")
            if part.dedup.to_bytes() != states[offset]:
                self.violation(f"{bridge.name} folded partition {number} otherwise than the log up to {offset}")

    def set_back(self, number: int, offset: int) -> None:
        """The log is about to lose durable records of a partition from `offset` on."""
        self.dedup_log()
        part = self._world.log.part(LOG_BATCHES, number)
        for record in part.records[offset : part.synced]:
            header, _ = try_decode_header(record.value)
            for place in _seqs(header):
                self.forgotten.discard(place)
                if place not in self.landed:
                    self.excuse(self.values.get(place, ()), "the log lost it after it was durable")
        del self._states[number][offset + 1 :]
        self.oracle[number] = PartitionDedup.from_bytes(self._states[number][-1])
        for bridge in self._world.bridges:
            found = bridge.service._bridge_log.get_partition_state(number) if bridge.service else None
            if found is not None and found.dedup.next_offset > offset:
                self._stale.append(found)

    def expired(self, number: int, first: int, end: int) -> None:
        """The user's limit deleted records; what of them is not written is gone, and counted by the log."""
        part = self._world.log.part(LOG_BATCHES, number)
        for record in part.records[first:end]:
            header, _ = try_decode_header(record.value)
            for place in _seqs(header):
                if place not in self.landed:
                    self.excuse(self.values.get(place, ()), "the user's limit deleted it from the log")
        self.counted_expired += end - first

    # The lake

    def recorded(self, path: str, content: bytes) -> None:
        """A record was created in the transaction log."""
        (number,) = paths.parse_record_numbers([path.rpartition("/")[2]])
        if number <= len(self.history):
            return  # a late writer's, put into the cleaned range: whoever takes it for the log is found out
        if number > len(self.history) + 1:
            self.violation(f"record {number} is made, and there is no {number - 1}: the numbers have a gap")
        self.history.append(content)
        record = decode_record(content, number)
        reason = self.reference.apply(record)
        self._world.note(
            "lake record %s %s%s", number, type(record.body).__name__, f" (void: {reason})" if reason else ""
        )
        if reason is None and isinstance(record.body, Decision):
            self._decided(number, record.body)
        if reason is None and isinstance(record.body, Publication):
            for table in record.body.versions:
                self._shows(table, record.body.versions, record.body.through, f"publication {number}")

    def committed(self, table: str, content: bytes) -> None:
        """A version is about to be added to a table."""
        store = self._world.store
        before = {path for each in store.commits(table, store.versions.get(table, 0)) for path in added_by(each)}
        decided = self.reference.decided
        for path in added_by(content):
            if path in before:
                self.violation(f"{table} gets {path} a second time: its transaction is applied twice")
            if paths.parse_staging_id(f"{table}/{path}") not in decided:
                self.violation(f"{table} gets {path}, whose transaction is not decided")

    def _decided(self, number: int, decision: Decision) -> None:
        self.transactions += 1
        for name, change in decision.changes.items():
            for file in change.adds:
                content = self._world.store.content(f"{paths.table_folder(name)}/{file.path}")
                if not content:
                    self.violation(
                        f"transaction {number} counts, and its file {name}/{file.path} is not there or cut short"
                    )
                rows = _decoded(content)
                self._rows.setdefault(name, {}).setdefault(number, []).extend(rows)
                for row in rows:
                    getattr(self, f"_landed_{name}", lambda *_: None)(number, row)

    def _landed_readings(self, number: int, row: list[Any]) -> None:
        device, epoch, seq, index, value = row
        place = device, epoch, seq
        indexes = self.landed.setdefault(place, set())
        if index in indexes:
            self.violation(f"transaction {number} brings row {index} of {place} a second time")
        if self.values.get(place, ())[index : index + 1] != (value,):
            self.violation(
                f"transaction {number} brings {place} with value {value}, accepted was {self.values.get(place)}"
            )
        indexes.add(index)
        if seq < self._last_seq.get((device, epoch), 0):
            self.violation(f"{place} lands after seq {self._last_seq[device, epoch]}")
        self._last_seq[device, epoch] = seq

    def _landed_skipped(self, number: int, row: list[Any]) -> None:
        device, epoch, first, last, reason, rows = row
        if device is None:
            if reason != "log_expired" and not self._world.rewound:
                self.violation(f"transaction {number} reports {reason}, and the log has lost nothing")
            return
        known = self.skipped.setdefault((device, epoch), [])
        for begin, end, *_ in known:
            if first <= end and begin <= last:
                self.violation(f"{device} {epoch}: seqs {first} to {last} are skipped a second time")
        known.append((first, last, reason, rows))

    def _landed_dead_letters(self, number: int, row: list[Any]) -> None:
        device, epoch, first, last, _, _ = row
        if device is not None:
            # A gap record that came too late is one letter for all its seqs, and has them in its payload.
            self.letters.update((device, epoch, seq) for seq in range(first, last + 1))

    def _shows(self, table: str, versions: dict[str, int], through: int, what: str) -> None:
        store, folder = self._world.store, paths.table_folder(table)
        version = versions[table]
        if version >= store.versions.get(folder, 0):
            self.violation(f"{what} has {table} at version {version}, which does not exist")
        found = []
        for path in state_of(store.commits(folder, version + 1)).files:
            content = store.content(f"{folder}/{path}")
            if not content:
                self.violation(f"{what} needs {table}/{path}, which is deleted or cut short")
            found += _decoded(content)
        wanted = [row for number, rows in self._rows.get(table, {}).items() if number <= through for row in rows]
        if sorted(map(str, found)) != sorted(map(str, wanted)):
            self.violation(
                f"{what} through {through} shows {len(found)} rows of {table}, decided are {len(wanted)}: "
                "torn, doubled, lost or early"
            )

    def snapshot(self, through: int, versions: dict[str, int]) -> None:
        """A reader sees this."""
        self.snapshots += 1
        for table in versions:
            self._shows(table, versions, through, "a reader")
        known = [name for name in ("readings", "readings_1m") if through and name in self._rows]
        missing = [name for name in known if name not in versions and min(self._rows[name]) <= through]
        if missing:
            self.violation(f"a reader at {through} misses the tables {missing}")
        self._pinned.append((through, versions, self._world.clock.monotonic_s()))

    def pinned_again(self) -> None:
        """What readers pinned not too long ago is still there, unchanged."""
        now_s = self._world.clock.monotonic_s()
        self._pinned = [each for each in self._pinned if now_s - each[2] < PARAMETERS.snapshots_kept_s / 2][-4:]
        for through, versions, _ in self._pinned:
            for table in versions:
                self._shows(table, versions, through, "a pinned snapshot")

    def deleting(self, name: str, path: str) -> None:
        """A cleaner is about to delete a file."""
        staging = paths.parse_staging_id(path)
        table, _, file = path.rpartition("/")
        state = self.reference.tables.get(table.rpartition("/")[2])
        if state is not None and file in state.files:
            self.violation(f"{name} deletes {path}, and transaction {state.files[file]}, which counts, has it")
        base = paths.staging_base(staging or "")
        assert base is not None
        log_state = self.reference
        expired = log_state.number - base >= PARAMETERS.staging_expires_after
        if not expired and staging not in log_state.aborted and staging not in log_state.decided:
            self.violation(f"{name} deletes {path}, and the log has no abort of it")

    def power_lost(self) -> None:
        """The store lost names: the log is what is left without a gap, and nothing acknowledged may be gone."""
        store = self._world.store
        present = paths.parse_record_numbers(list(store.folders.get(paths.TRANSACTIONS, ())))
        checkpoints = paths.parse_record_numbers(list(store.folders.get(paths.CHECKPOINTS, ())))
        last = checkpoints[-1] if checkpoints else 0
        while last + 1 in present:
            last += 1
        if last > len(self.history):
            self.violation(f"a checkpoint says {last} records, and there were {len(self.history)}")
        if present and present[-1] > last:
            self.violation(f"record {present[-1]} survives a power loss, and {last + 1} does not")
        if last == len(self.history):
            return
        history, self.history = self.history[:last], []
        acknowledged = self.reference.published_through
        self.reference, self._rows = LogState(PARAMETERS), {}
        self.landed, self.skipped, self.letters, self._last_seq = {}, {}, set(), {}
        for number, content in enumerate(history, start=1):
            self.history.append(content)
            record = decode_record(content, number)
            if self.reference.apply(record) is None and isinstance(record.body, Decision):
                self._decided(number, record.body)
        self._pinned = [each for each in self._pinned if each[0] <= self.reference.published_through]
        if self._world.acknowledged > last or acknowledged > max(self.reference.decided.values(), default=0):
            self.violation(
                f"transaction {max(self._world.acknowledged, acknowledged)} was acknowledged or seen, and is gone"
            )

    # The end

    def missing(self) -> list[int]:
        """Values of accepted batches that are neither in the lake nor accounted for."""
        return [value for value in self.accepted if value not in self.excused and not self._is_complete(value)]

    def _is_complete(self, value: int) -> bool:
        places = self.places.get(value, {})
        if sum(places.values()) < self.rows[value]:
            return False
        return all(
            len(self.landed.get(place, ())) == len(self.values[place]) or self._accounted(place) for place in places
        )

    def _accounted(self, place: Seq) -> bool:
        """Whether the lake says what became of it, and it may have become that."""
        device, epoch, seq = place
        world = self._world
        reasons = {
            reason for first, last, reason, _ in self.skipped.get((device, epoch), ()) if first <= seq <= last
        }  # fmt: skip
        if reasons:
            allowed = {"DROPPED"} if world.spool_settings.policy != "reject" else set()
            return bool(reasons & allowed)
        # Behind what a user's limit deleted, a worker cannot know what had been forgotten of epochs over a month old.
        return place in self.letters and (place in self.forgotten or self.counted_expired > 0) and world.long_time

    def end(self) -> None:
        """When the faults are over and everything had its time."""
        self.dedup_log()
        self.pinned_again()
        for value in self.missing():
            if value not in self.places:
                self.violation(f"batch {value} of {self.accepted[value]} was accepted, and no spool ever had it")
            places = self.places[value]
            landed = sum(self.values[place][index] == value for place in places for index in self.landed.get(place, ()))
            self.violation(
                f"batch {value} of {min(places)} was accepted: {self.rows[value]} rows, the lake has {landed}"
            )
        for (device, epoch), ranges in self.skipped.items():
            for first, last, reason, rows in ranges:
                self._skipped_rightly(device, epoch, first, last, reason, rows)

    def _skipped_rightly(self, device: str, epoch: int, first: int, last: int, reason: str, rows: int | None) -> None:
        counted = 0
        for seq in range(first, last + 1):
            place = device, epoch, seq
            values = self.values.get(place, ())
            is_excused = bool(values) and all(value in self.excused for value in values)
            if place in self.landed and not is_excused:
                self.violation(f"{place} is skipped ({reason}), and it is in the lake")
            if reason == "DAMAGED":
                self.violation(f"{place} is recorded as damaged, and no disk has damaged it")
            if reason == "LOST" and values and not is_excused:
                self.violation(f"{place} is recorded as lost, and nobody lost it")
            counted += len(values)
        if rows is not None and reason == "DROPPED" and rows != counted:
            self.violation(f"{device} {epoch}: skipped seqs {first} to {last} had {counted} rows, {rows} are reported")
