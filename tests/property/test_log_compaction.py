"""Random histories of a compacted topic, including kills during compaction."""

import random
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from edgewater_server.brokers.log_server import compaction, maintenance
from edgewater_server.brokers.log_server.segment import PREALLOCATE_BYTES
from tests.unit.edgewater_server.brokers.log_server.log_compacting import COMPACTED, World, read_all, world_in
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch, sync

CONFIGS = {**COMPACTED, "cleanup.policy": "compact,delete", "delete.retention.ms": "100"}
POINTS = [f"log.compaction.{name}" for name in ("written", "renamed", "removing", "settled", "noted")]


class Killed(BaseException):
    """The process would be gone."""


@contextmanager
def killing(point: str, passes: int) -> Iterator[None]:
    """Raise Killed at the n-th pass of a crash point."""
    left = passes

    def crash(name: str) -> None:
        nonlocal left
        left -= name == point
        if not left:
            raise Killed

    with patch.object(compaction, "crash_point", crash), patch.object(maintenance, "crash_point", crash):
        yield


class History:
    """The log under test, and the model: what was written at each offset, and the last record of each key."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stack = ExitStack()
        self.written: list[tuple[bytes, bytes | None]] = []
        self.start = self.now_ms = 0
        self.last_batch: tuple[int, bytes] | None = None
        self.open()

    def open(self) -> None:
        """Open, at the time it is."""
        self.world: World = self.stack.enter_context(world_in(self.directory, CONFIGS, compaction_keys_max=3))
        self.now_ms = max(self.now_ms, self.world.clock.ms)
        self.world.clock.ms = self.now_ms

    def reopen(self) -> None:
        """What a kill leaves is what the files are: the store is let go without sealing anything."""
        with patch.object(type(self.world.partition), "checkpoint", lambda _: None):
            self.stack.close()
        self.open()

    def put(self, records: list[tuple[int, bool, int]]) -> None:
        """One batch of an idempotent producer."""
        found = [(b"k%d" % k, None if gone else b"|%d " % len(self.written) + b"x" * size) for k, gone, size in records]
        partition = self.world.partition
        batch = make_batch(
            [value for _, value in found],
            keys=[key for key, _ in found],
            producer=3,
            epoch=0,
            sequence=len(self.written),
            timestamps=[self.now_ms] * len(found),
            attributes=len(self.written) % 2,
        )
        _, appended = self.world.store.append("t", 0, batch, self.now_ms)
        sync(partition)
        assert appended.base_offset == len(self.written)
        self.last_batch = (appended.base_offset, batch)
        self.written += [(key, None if value is None else value[1:]) for key, value in found]

    def repeat(self) -> None:
        """The last batch again is known, whatever became of its records."""
        if self.last_batch is not None:
            _, appended = self.world.store.append("t", 0, self.last_batch[1], self.now_ms)
            assert appended.base_offset == self.last_batch[0]

    def delete(self, offset: int) -> None:
        """DeleteRecords."""
        self.start = max(self.start, min(offset, len(self.written)))
        self.world.store.delete_records("t", 0, min(offset, len(self.written)))
        sync(self.world.partition)

    def kill(self, point: str, passes: int) -> None:
        """kill -9 in the middle of a look."""
        with killing(point, passes):
            try:
                self.world.look()
            except Killed:
                self.reopen()

    def wait(self, ms: int) -> None:
        """Time passes."""
        self.now_ms += ms
        self.world.clock.ms = self.now_ms

    def check(self) -> None:
        """What is read was written, at that offset; each key's last record is there; the end has not moved."""
        partition = self.world.partition
        assert (partition.next_offset, partition.log_start_offset) == (len(self.written), self.start)
        found = read_all(partition)
        for offset, record in found.items():
            assert record == self.written[offset]
        last = {key: offset for offset, (key, _) in enumerate(self.written)}
        for offset in last.values():
            gone = offset < self.start or self.written[offset][1] is None
            assert gone or offset in found, f"the last record of {self.written[offset][0]!r}, at {offset}, is lost"
        newest = {record[0]: offset for offset, record in sorted(found.items())}
        for key, offset in newest.items():
            deleted = last[key] not in found
            assert offset == last[key] or (deleted and last[key] < self.start), f"{key!r} has an old value again"
        stored = sum(path.stat().st_size for path in self.directory.glob("t-0/*.log"))
        assert partition.bytes_stored == self.world.store.usage.bytes
        assert 0 <= stored - partition.bytes_stored <= PREALLOCATE_BYTES


def step(history: History, chance: random.Random) -> None:
    """One step, as chance has it; a kill is more likely to hit something after a roll."""
    match chance.choices(["put", "look", "wait", "kill", "restart", "delete", "repeat"], [12, 3, 2, 6, 1, 1, 1])[0]:
        case "put":
            count = chance.randint(1, 4)
            history.put([(chance.randint(0, 7), chance.random() < 0.2, chance.randint(0, 1200)) for _ in range(count)])
        case "look":
            history.world.look()
        case "wait":
            history.wait(chance.randint(1, 200))
        case "kill":
            history.world.roll()
            history.kill(chance.choice(POINTS), chance.randint(1, 2))
        case "restart":
            history.reopen()
        case "delete":
            history.delete(history.start + chance.randint(0, 10))
        case "repeat":
            history.repeat()


@settings(max_examples=25, deadline=None)
@given(st.integers(0, 1 << 32))
def test_compaction_keeps_offsets_and_latest_values_in_any_history(seed: int) -> None:
    chance = random.Random(seed)
    with tempfile.TemporaryDirectory() as directory:
        history = History(Path(directory))
        try:
            for _ in range(30):
                step(history, chance)
                history.check()
            history.world.roll()
            history.world.look()
            history.wait(1000)
            history.world.look()
            history.check()
            found = read_all(history.world.partition)
            assert len(found) == len({key for key, _ in found.values()}), "one record for each key"
            assert all(value is not None for _, value in found.values()), "no tombstone for ever"
        finally:
            history.stack.close()
