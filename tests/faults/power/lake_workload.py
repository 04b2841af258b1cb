"""A lake workload for power loss tests. Committed transactions must appear once and in full, and others must stay
invisible.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyarrow import parquet

import lake
from edgewater.system.clock import ManualClock
from lake import Lake
from lake.maintenance.scheduler import Maintenance
from lake.tables.staging import PositionUpdate
from tests.support.data.lake_rows import readings

__all__ = ["LakeWorkload"]

TABLES = ("readings", "alarms")
ROWS = 3


@dataclass
class Promised:
    """Seqs by how sure they are. `decided`: each is in every one of its tables; `under_way`: may be, in all or none."""

    decided: dict[int, tuple[str, ...]] = field(default_factory=dict)
    under_way: dict[int, tuple[str, ...]] = field(default_factory=dict)
    published: int = 0
    chain: tuple[tuple[int, bytes], ...] = ((0, b""),)
    """What the chain's head may be: (offset, state)."""


class LakeWorkload:
    """Prepare, decide, apply, publish, compact and clean, over two tables and one chain of states."""

    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self._now = Promised()
        self._seq = 0
        self._clock = ManualClock(1_790_000_000_000_000)
        self._lake: Lake | None = None

    def open(self, root: Path) -> None:
        """A process starts."""
        self._root = root
        self._lake = self._opened(root)

    def _opened(self, root: Path) -> Lake:
        # Whoever opens the lake after a crash waits until the old lease has run out.
        self._clock.advance(60)
        return lake.open(root / "deep" / "lake", create=True, clock=self._clock)

    def abandon(self) -> None:
        """The process is gone."""
        self._lake = None

    @property
    def is_open(self) -> bool:
        """Whether it is open."""
        return self._lake is not None

    def promised(self) -> Promised:
        """A copy."""
        now = self._now
        return Promised(dict(now.decided), dict(now.under_way), now.published, now.chain)

    @property
    def lake(self) -> Lake:
        assert self._lake is not None
        return self._lake

    def step(self) -> None:
        """One thing of some."""
        self._random.choices([self._commit, self._apply, self._upkeep, self._restart], [6, 3, 1, 1])[0]()

    def _rows(self, seq: int) -> pa.Table:
        return readings(ROWS, seq=seq)

    def _commit(self) -> None:
        self._seq += 1
        seq = self._seq
        names = self._random.choice((TABLES, TABLES[:1]))
        head = self.lake._commits.read_position("job", 0)
        state = self._random.choice((b"", b"s%d" % seq, bytes([seq % 256]) * 70_000))
        link = PositionUpdate(
            job="job", partition=0, origin_transaction=head.transaction, offset=head.offset + 1, topic_id="t",
            last_record_crc=None, state=state,
        )  # fmt: skip
        prepared = self.lake._commits.prepare({name: self._rows(seq) for name in names}, [link])
        if self._random.random() < 0.1:
            assert self.lake._commits.abort(prepared) is None
            return
        self._now.under_way[seq] = names
        self._now.chain = (*self._now.chain, (head.offset + 1, state))
        self.lake._commits.commit(prepared)
        self._now.decided[seq] = self._now.under_way.pop(seq)
        self._now.chain = self._now.chain[-1:]
        if self._random.random() < 0.5:
            self._apply()

    def _apply(self) -> None:
        self._now.published = max(self._now.published, self.lake._commits.publish())

    def _upkeep(self) -> None:
        upkeep = Maintenance(self.lake._commits)
        self._clock.advance(7200)
        for _ in range(4):
            upkeep.step()

    def _restart(self) -> None:
        if self._random.random() < 0.5:
            self.lake.close()
        self.open(self._root)

    @staticmethod
    def _seqs(here: Lake) -> dict[str, dict[int, int]]:
        """By table, how many rows of each seq."""
        snapshot = here.snapshot()
        found: dict[str, dict[int, int]] = {}
        for name in TABLES:
            counts = found[name] = {}
            if name in snapshot.tables:
                for path in snapshot.files(name):
                    for seq in parquet.ParquetFile(path).read(["seq"]).column(0).to_pylist():
                        counts[seq] = counts.get(seq, 0) + 1
        return found

    def check(self, root: Path, promised: Promised) -> None:
        """Decided rows are there once, in all their tables; others in all or none; the chain goes on where it was."""
        here = self._opened(root)
        published = here.snapshot().transaction
        assert published >= promised.published, f"published {published}, told {promised.published}"
        self._seqs(here)  # what is published can be read, whole
        head = here._commits.read_position("job", 0)
        assert (head.offset, head.state) in promised.chain, f"the chain is at {head.offset}, not in {promised.chain}"
        here._commits.publish()
        found = self._seqs(here)
        for name in TABLES:
            for seq, names in promised.decided.items():
                wanted = ROWS if name in names else 0
                assert found[name].get(seq, 0) == wanted, f"{found[name].get(seq, 0)} rows of {seq} in {name}"
            others = set(found[name]) - set(promised.decided)
            assert others <= set(promised.under_way), f"{name} has {others}, which nobody decided"
        for seq, names in promised.under_way.items():
            counts = {found[name].get(seq, 0) for name in names}
            assert counts in ({0}, {ROWS}), f"{counts} rows of {seq}, in some tables only"
        here.commit({"readings": self._rows(1_000_000)})
        assert self._seqs(here)["readings"][1_000_000] == ROWS
        # What is left of those that were not decided, the doctor deletes; nothing else may be wrong.
        wrong = [found.evidence for found in here._commits.examine(patience_s=0.0).findings if found.act is None]
        assert not wrong, wrong

    def settle(self, root: Path, promised: Any) -> None:
        """What is found now is decided."""
        here = self._opened(root)
        here._commits.publish()
        self._now = promised
        found = self._seqs(here)
        for seq, names in list(self._now.under_way.items()):
            if all(found[name].get(seq) for name in names):
                self._now.decided[seq] = names
        self._now.under_way.clear()
        head = here._commits.read_position("job", 0)
        self._now.chain = ((head.offset, head.state),)
