"""A lake workload for power loss tests.

Committed transactions must appear once and in full, and others must stay invisible.
"""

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

TABLES = ("readings", "alarms")
ROWS = 3


@dataclass
class LakeGuarantees:
    """The tables of each seq. A `committed` seq is in all of them, and one that is `in_flight` is in all or none."""

    committed: dict[int, tuple[str, ...]] = field(default_factory=dict)
    in_flight: dict[int, tuple[str, ...]] = field(default_factory=dict)
    published: int = 0
    chain: tuple[tuple[int, bytes], ...] = ((0, b""),)
    """The positions that the job may have, as (offset, state)."""


class LakeWorkload:
    """A `Workload` that commits, publishes and maintains two tables and the position of one job."""

    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self._guarantees = LakeGuarantees()
        self._seq = 0
        self._clock = ManualClock(1_790_000_000_000_000)
        self._lake: Lake | None = None

    def open(self, root: Path) -> None:
        self._root = root
        self._lake = self._open_lake(root)

    def _open_lake(self, root: Path) -> Lake:
        # Let the lease of the crashed process expire.
        self._clock.advance(60)
        return lake.open(root / "deep" / "lake", create=True, clock=self._clock)

    def abandon(self) -> None:
        self._lake = None

    @property
    def is_open(self) -> bool:
        return self._lake is not None

    def copy_guarantees(self) -> LakeGuarantees:
        current = self._guarantees
        return LakeGuarantees(dict(current.committed), dict(current.in_flight), current.published, current.chain)

    @property
    def lake(self) -> Lake:
        assert self._lake is not None
        return self._lake

    def step(self) -> None:
        """Commit, publish, run maintenance or restart, at random."""
        self._random.choices([self._commit, self._apply, self._maintain, self._restart], [6, 3, 1, 1])[0]()

    def _rows(self, seq: int) -> pa.Table:
        return readings(ROWS, seq=seq)

    def _commit(self) -> None:
        self._seq += 1
        seq = self._seq
        names = self._random.choice((TABLES, TABLES[:1]))
        head = self.lake._commits.read_position("job", 0)
        state = self._random.choice((b"", b"s%d" % seq, bytes([seq % 256]) * 70_000))
        link = PositionUpdate(
            job="job",
            partition=0,
            origin_transaction=head.transaction,
            offset=head.offset + 1,
            topic_id="t",
            last_record_crc=None,
            state=state,
        )
        prepared = self.lake._commits.prepare({name: self._rows(seq) for name in names}, [link])
        if self._random.random() < 0.1:
            assert self.lake._commits.abort(prepared) is None
            return
        self._guarantees.in_flight[seq] = names
        self._guarantees.chain = (*self._guarantees.chain, (head.offset + 1, state))
        self.lake._commits.commit(prepared)
        self._guarantees.committed[seq] = self._guarantees.in_flight.pop(seq)
        self._guarantees.chain = self._guarantees.chain[-1:]
        if self._random.random() < 0.5:
            self._apply()

    def _apply(self) -> None:
        self._guarantees.published = max(self._guarantees.published, self.lake._commits.publish())

    def _maintain(self) -> None:
        maintenance = Maintenance(self.lake._commits)
        self._clock.advance(7200)
        for _ in range(4):
            maintenance.step()

    def _restart(self) -> None:
        if self._random.random() < 0.5:
            self.lake.close()
        self.open(self._root)

    @staticmethod
    def _count_rows(data_lake: Lake) -> dict[str, dict[int, int]]:
        """Return the number of rows of each seq, by table."""
        snapshot = data_lake.snapshot()
        row_counts: dict[str, dict[int, int]] = {}
        for name in TABLES:
            counts = row_counts[name] = {}
            if name in snapshot.tables:
                for path in snapshot.files(name):
                    for seq in parquet.ParquetFile(path).read(["seq"]).column(0).to_pylist():
                        counts[seq] = counts.get(seq, 0) + 1
        return row_counts

    def check(self, root: Path, guarantees: LakeGuarantees) -> None:
        """Assert that committed rows exist once, that others are atomic, and that the job's position is intact."""
        data_lake = self._open_lake(root)
        published = data_lake.snapshot().transaction
        assert published >= guarantees.published, f"published {published}, acknowledged {guarantees.published}"
        self._count_rows(data_lake)  # Every published file must be readable.
        head = data_lake._commits.read_position("job", 0)
        assert (head.offset, head.state) in guarantees.chain, (
            f"the chain is at {head.offset}, not in {guarantees.chain}"
        )
        data_lake._commits.publish()
        row_counts = self._count_rows(data_lake)
        for name in TABLES:
            for seq, names in guarantees.committed.items():
                expected_rows = ROWS if name in names else 0
                assert row_counts[name].get(seq, 0) == expected_rows, (
                    f"{row_counts[name].get(seq, 0)} rows of {seq} in {name}"
                )
            others = set(row_counts[name]) - set(guarantees.committed)
            assert others <= set(guarantees.in_flight), f"{name} has {others}, which were never committed"
        for seq, names in guarantees.in_flight.items():
            counts = {row_counts[name].get(seq, 0) for name in names}
            assert counts in ({0}, {ROWS}), f"{counts} rows of {seq}, in some tables only"
        data_lake.commit({"readings": self._rows(1_000_000)})
        assert self._count_rows(data_lake)["readings"][1_000_000] == ROWS
        # The doctor may find leftovers of uncommitted transactions, which it can delete, but nothing else.
        findings = data_lake._commits.examine(patience_s=0.0).findings
        problems = [finding.evidence for finding in findings if finding.act is None]
        assert not problems, problems

    def adopt_state(self, root: Path, guarantees: Any) -> None:
        """Treat every transaction that has survived as committed."""
        data_lake = self._open_lake(root)
        data_lake._commits.publish()
        self._guarantees = guarantees
        row_counts = self._count_rows(data_lake)
        for seq, names in list(self._guarantees.in_flight.items()):
            if all(row_counts[name].get(seq) for name in names):
                self._guarantees.committed[seq] = names
        self._guarantees.in_flight.clear()
        head = data_lake._commits.read_position("job", 0)
        self._guarantees.chain = ((head.offset, head.state),)
