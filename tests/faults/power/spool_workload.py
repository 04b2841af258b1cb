"""A spool workload for power loss tests.

A batch that `append` accepted must survive until it is acknowledged. Group commits must be atomic, and epochs must not
be reused.
"""

import random
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from edge_agent.spool.spool import Spool, SpoolPosition, SpoolSettings
from edgewater.protocol import wire
from edgewater.protocol.wire import Kind
from edgewater.system.clock import ManualClock
from tests.support.data.spooled import DEVICE, batch, value_of

Seq = tuple[int, int]
CHECKPOINT_PAGES = 12
"""SQLite checkpoints its write-ahead log at this size. With the default of 1,000 pages it rarely would."""


@dataclass
class SpoolGuarantees:
    """The accepted values by (epoch, seq), the acknowledged seq by epoch, and the values being appended."""

    accepted: dict[Seq, float] = field(default_factory=dict)
    acknowledged: dict[int, int] = field(default_factory=dict)
    in_flight: tuple[float, ...] = ()
    position: tuple[int, ...] = (0,)
    """The values that the property `replay:at` may have."""


class SpoolWorkload:
    """A `Workload` for the agent's spool, which has to create its own folder."""

    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self._guarantees = SpoolGuarantees()
        self._clock = ManualClock()
        self._number = 0.0
        self._spool: Spool | None = None

    def _open_spool(self, root: Path) -> Spool:
        # With only two random numbers, a spool that forgot its epochs would reuse one.
        spool = Spool(
            root / "agent" / "spool",
            DEVICE,
            SpoolSettings(compress=False),
            self._clock,
            random_32=lambda: self._random.randrange(2),
        )
        spool._execute(f"PRAGMA wal_autocheckpoint = {CHECKPOINT_PAGES}")
        return spool

    def open(self, root: Path) -> None:
        self._root = root
        self._spool = self._open_spool(root)

    def abandon(self) -> None:
        spool, self._spool = self._spool, None
        if spool is not None:
            spool.close()

    @property
    def is_open(self) -> bool:
        return self._spool is not None

    def copy_guarantees(self) -> SpoolGuarantees:
        current = self._guarantees
        return SpoolGuarantees(dict(current.accepted), dict(current.acknowledged), current.in_flight, current.position)

    def step(self) -> None:
        """Append, trim, delete finished sessions, write a property or restart, at random."""
        operations = [self._append, self._trim, self._forget, self._property, self._restart]
        (operation,) = self._random.choices(operations, [8, 4, 1, 2, 1])
        operation()

    @property
    def spool(self) -> Spool:
        assert self._spool is not None
        return self._spool

    def _append(self) -> None:
        group = []
        for _ in range(self._random.randrange(1, 5)):
            self._number += 1
            group.append(
                batch(self._number, priority=self._random.randrange(2), pad=self._random.choice((0, 300, 5000, 9000)))
            )
        values = tuple(range(int(self._number) - len(group) + 1, int(self._number) + 1))
        self._guarantees.in_flight = tuple(map(float, values))
        used_epochs = {epoch for epoch, _ in self._guarantees.accepted}
        own = {epoch.epoch for epoch in self.spool.list_sessions()}
        for place, value in zip(self.spool.append(group), self._guarantees.in_flight, strict=True):
            assert isinstance(place, SpoolPosition), place
            assert place.epoch in own or place.epoch not in used_epochs, f"epoch {place.epoch} was given twice"
            assert (place.epoch, place.seq) not in self._guarantees.accepted, "a seq was given twice"
            self._guarantees.accepted[place.epoch, place.seq] = value
        self._guarantees.in_flight = ()

    def _trim(self) -> None:
        if epochs := self.spool.list_sessions():
            epoch = self._random.choice(epochs)
            acknowledged = self._random.randint(0, epoch.last_seq)
            self._guarantees.acknowledged[epoch.epoch] = max(
                acknowledged, self._guarantees.acknowledged.get(epoch.epoch, 0)
            )
            while self.spool.trim(epoch.epoch, acknowledged):
                pass

    def _forget(self) -> None:
        for epoch in self.spool.list_sessions():
            if not epoch.own and epoch.acknowledged >= epoch.last_seq:
                self.spool.delete_session(epoch.epoch)

    def _property(self) -> None:
        value = self._guarantees.position[-1] + 1
        self._guarantees.position = (*self._guarantees.position, value)
        self.spool.write_properties({"replay:at": str(value)})
        self._guarantees.position = (value,)

    def _restart(self) -> None:
        self.spool.close()
        self._spool = None
        self._spool = self._open_spool(self._root)

    def check(self, root: Path, guarantees: SpoolGuarantees) -> None:
        """Assert that each unacknowledged batch is intact, and that the group in flight is complete or absent."""
        spool = self._open_spool(root)
        try:
            stored_values: dict[Seq, float] = {}
            for epoch in spool.list_sessions():
                assert epoch.acknowledged <= guarantees.acknowledged.get(epoch.epoch, 0), f"{epoch} is trimmed too far"
                for entry in spool.read(epoch.epoch, 1, 1 << 30, 100_000):
                    header, _ = wire.decode_header(entry.message)
                    assert header.kind is Kind.BATCH, f"a skip record ({header.reason.name}) of {entry.seq_first}"
                    stored_values[epoch.epoch, entry.seq_first] = value_of(entry.message)
            position = spool.properties("replay:").get("replay:at", "0")
        finally:
            spool.close()
        for place, value in guarantees.accepted.items():
            if place[1] > guarantees.acknowledged.get(place[0], 0):
                assert stored_values.get(place) == value, f"accepted {place} is {stored_values.get(place)}, not {value}"
        rest = sorted(value for place, value in stored_values.items() if place not in guarantees.accepted)
        assert rest in ([], sorted(guarantees.in_flight)), f"{rest} of the group {guarantees.in_flight}"
        assert int(position) in guarantees.position, f"property {position}, not of {guarantees.position}"

    def adopt_state(self, root: Path, guarantees: Any) -> None:
        """Treat every batch that has survived as accepted."""
        spool = self._open_spool(root)
        self._guarantees = guarantees
        for epoch in spool.list_sessions():
            for entry in spool.read(epoch.epoch, 1, 1 << 30, 100_000):
                self._guarantees.accepted[epoch.epoch, entry.seq_first] = value_of(entry.message)
        self._guarantees.position = (int(spool.properties("replay:").get("replay:at", "0")),)
        self._guarantees.in_flight = ()
        with suppress(KeyError):
            spool.close()
