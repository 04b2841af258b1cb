"""Tell a random story with every kind of event, and compare the copies with their tables.

The oracle has three rules:

- Once all is sent, a copy has exactly its table's rows from the retention's cutoff on.
- Before the cutoff, it keeps the rows that it had. Only an erasure may take some.
- It loses no row while its table is missing or being rebuilt.

The keys of a stream are not made durable before its rows are sent, since that would cost a flush for each batch. So
its copy may keep a row that was sent in the pass that a kill has ended, and was deleted before it was sent again.
"""

import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pyarrow as pa

from edgewater.errors import StopError
from lake.devices.corrections import Correction
from lake.devices.erasure import erase_device
from lake.devices.period_correction import correct_period
from lake.devices.period_deletion import DevicePeriod, delete_period
from lake.refresh.dropping import drop_table
from lake.tables.schema import READINGS as READINGS_SCHEMA
from lake.user_transactions.transaction import Transaction, transact
from stream_jobs.engine.management import delete_job
from tests.support.wait import DEADLINE_S

from .copies import Copies, Row, count_rows
from .tables import DAYS, JOB, READINGS, RUNS, STOCK, SUMS, TOTALS, Table
from .world import RETENTION_S, World

_DEVICES = ("a", "b", "c")
_NEVER = datetime.fromtimestamp(0, UTC)
_HOUR = timedelta(hours=1)
_RETENTION = timedelta(seconds=RETENTION_S["readings"])


def choose_tables(number: int) -> list[Table]:
    """Return the tables of a story. Two consecutive stories have all."""
    return [RUNS, DAYS, STOCK] if number % 2 else [READINGS, TOTALS, SUMS]


class Story:
    """The story with this `number`. `events` has the names of what has happened so far."""

    def __init__(self, number: int, world: World, copies: Copies) -> None:
        self._random = random.Random(number)
        self._tables = world.tables
        self._world = world
        self._copies = copies
        self._seq = 0
        self._frozen_until = _NEVER
        self._frozen = {table.name: Counter[Row]() for table in self._tables}
        self._erased: set[str] = set()
        self._unrecorded_readings = Counter[Row]()
        self.events: list[str] = []

    def run(self, events_max: int | None = None) -> None:
        """Tell the story, or only its beginning. It always ends with an expiry."""
        self._add_readings(30, self._world.now - _RETENTION + _HOUR)
        self._change_stock()
        self._world.register()
        self.check()

        changes = [self._add_new_rows, self._add_late_rows, self._correct, self._delete, self._erase, self._edit]
        events = [*changes, *self._random.sample(changes, 2), self._edit_key, self._rerun, self._drop, self._expire]
        events += [self._have_outage, self._kill, self._kill, self._restart, self.check]
        self._random.shuffle(events)
        for event in (*events[:events_max], self._expire):
            self._apply(event)
            if self._random.random() < 0.6:
                self._world.refresh()
            for _ in range(self._random.randrange(2)):
                self._world.export()
        if self._world.read_cutoff() == _NEVER:  # A file stays until most of its rows have expired.
            self._apply(self._expire)
        self.check()
        assert self._frozen_until > _NEVER, "no reading has expired"

    def check(self) -> None:
        """Let everything catch up, and compare."""
        self._world.refresh()
        assert not self._world.export_all()

        cutoff = self._world.read_cutoff()
        copies = self._read_copies()
        for table in self._tables:
            copy = copies[table.name]
            frozen = (self._select_frozen(table, rows) for rows in (copy, self._frozen[table.name]))
            _assert_equal(*frozen, f"expiry has changed the copy of {table.name}")

            rows = count_rows(table, self._world.lake.snapshot().query(f"FROM {table.name}").dicts())
            if table != STOCK:
                copy, rows = (Counter(row for row in side.elements() if row.ts >= cutoff) for side in (copy, rows))
            if table == READINGS:
                copy -= (copy - rows) & self._unrecorded_readings
            _assert_equal(copy, rows, f"the copy of {table.name} differs from its table")
        self._frozen, self._frozen_until = copies, cutoff
        self._erased.clear()

    def _select_frozen(self, table: Table, rows: Counter[Row]) -> Counter[Row]:
        if table == STOCK:
            return Counter()  # It has no retention.
        return Counter(row for row in rows.elements() if row.ts < self._frozen_until and row.device not in self._erased)

    def _read_copies(self) -> dict[str, Counter[Row]]:
        return {table.name: self._copies.read(table) for table in self._tables}

    def _apply(self, event: Callable[[], None]) -> None:
        self.events.append(event.__name__.lstrip("_"))
        event()

    def _change_rows(self) -> None:
        self._apply(self._random.choice([self._add_late_rows, self._correct, self._delete]))
        self._world.refresh()

    def _add_readings(self, count: int, start: datetime) -> None:
        now = self._world.now
        rows = []
        for _ in range(count):
            self._seq += 1
            values = {
                "ts": start + timedelta(seconds=self._random.randrange(int((now - start).total_seconds()))),
                "device": self._random.choice(_DEVICES),
                "name": self._random.choice(["flow", "level"]),
                "value": float(self._random.randrange(1, 6)),
            }
            rows.append(values | {"epoch": 1, "seq": self._seq, "row": 0, "received_at": now})
        self._world.lake.write({"readings": pa.Table.from_pylist(rows, READINGS_SCHEMA)})

    def _change_stock(self, devices: Iterable[str] = _DEVICES) -> None:
        """Replace the rows of `devices`. There are few times and values, so that earlier rows return."""
        if STOCK not in self._tables:
            return

        devices = list(devices)
        kept = [device for device in devices if device == devices[0] or self._random.random() < 0.7]
        times = [datetime(2026, 3, self._random.choice([1, 2]), tzinfo=UTC) for _ in kept]
        totals = [float(self._random.choice([5, 8])) for _ in kept]
        exists = "stock" in self._world.lake.snapshot().tables

        def replace_rows(transaction: Transaction) -> None:
            for device in devices if exists else ():
                transaction.delete("stock", "device = ?", [device])
            transaction.append("stock", pa.table({"ts": times, "device": kept, "total": totals}))

        transact(self._world.lake, replace_rows, DEADLINE_S)

    def _find_first_open_time(self) -> datetime:
        """Return a time from which no result is frozen."""
        return self._world.now - _RETENTION * 0.8

    def _choose_period(self) -> DevicePeriod:
        start = self._find_first_open_time() + self._random.randrange(36) * _HOUR
        return DevicePeriod(self._random.choice(_DEVICES), start, start + 24 * _HOUR)

    def _add_new_rows(self) -> None:
        self._world.clock.advance(3600)
        self._add_readings(4, self._world.now - _HOUR)

    def _add_late_rows(self) -> None:
        self._add_readings(6, self._find_first_open_time())
        self._change_stock(self._random.sample(_DEVICES, 2))

    def _correct(self) -> None:
        correction = Correction(shift=self._random.choice([-1.0, 1.0]))
        correct_period(self._world.lake, self._choose_period(), correction, allows_repeat=True)
        self._change_stock()

    def _delete(self) -> None:
        delete_period(self._world.lake, self._choose_period())
        self._change_stock(self._random.sample(_DEVICES, 2))

    def _erase(self) -> None:
        device = self._random.choice(_DEVICES)
        self._erased.add(device)
        erase_device(self._world.lake, device, self._world.clock)

    def _edit(self) -> None:
        """Change the gap of the sessions, a filter, and perhaps the groups, which are the key."""
        world, before = self._world, self._world.definitions
        world.definitions = replace(
            before,
            gap_hours=11 - before.gap_hours,
            minimum=3 - before.minimum,
            is_by_name=self._random.random() < 0.5,
        )
        try:
            world.register()
        except StopError as error:
            if "frozen" not in str(error):
                raise
            world.definitions = before
            self.events.append("(refused)")

    def _edit_key(self) -> None:
        self._world.definitions.key_edits += 1
        self._world.save_settings()

    def _rerun(self) -> None:
        if SUMS in self._tables:
            self._world.definitions.factor += 1
            self._world.register()
            self._world.rerun()

    def _drop(self) -> None:
        """Drop the tables, and build them again from other rows."""
        world = self._world
        self.check()
        before = self._read_copies()
        delete_job(world.lake, JOB, data=True)
        if STOCK in self._tables:
            drop_table(world.lake, "stock")
        world.export_all()
        assert self._read_copies() == before, "a missing table has changed its copy"

        world.register()
        world.export_all()
        for name, rows in self._read_copies().items():
            assert not before[name] - rows, f"the copy of {name} has lost rows during the rebuild"
        self._change_stock()
        self._apply(self._delete)

    def _expire(self) -> None:
        world = self._world
        is_caught_up = self._random.random() < 0.75
        if is_caught_up:
            self.check()

        world.clock.advance(self._random.randrange(52, 62) * 3600)
        world.maintain()
        if is_caught_up:
            self._frozen_until = world.read_cutoff()
        self._add_readings(12, world.now - 42 * _HOUR)

    def _have_outage(self) -> None:
        self._world.is_reachable = False
        for _ in range(2):
            self._change_rows()
            self._world.export()
        if self._random.random() < 0.3:
            self._apply(self._restart)
        self._world.is_reachable = True

    def _kill(self) -> None:
        """Kill the service when all or some messages have arrived. Their rows may be gone before it starts again."""
        world = self._world
        self._apply(self._add_late_rows)
        world.refresh()
        world.messages_max = self._random.choice([None, None, 1, 3])
        before = self._read_copies()
        world.export(20)
        if READINGS in self._tables:
            self._unrecorded_readings += self._copies.read(READINGS) - before["readings"]
        world.messages_max = None
        world.restart(is_killed=True)
        self._change_rows()

    def _restart(self) -> None:
        self._world.restart(is_killed=False)


def _assert_equal(actual: Counter[Row], expected: Counter[Row], problem: str) -> None:
    def describe(rows: Counter[Row]) -> str:
        return "; ".join(f"{row.ts:%d %H:%M:%S} {row.device} {row.value}" for row in sorted(rows.elements())) or "none"

    assert actual == expected, (
        f"{problem}. Extra: {describe(actual - expected)}. Missing: {describe(expected - actual)}"
    )
