"""Check that retention waits for jobs, and that refusals and notes match what has happened to frozen results.

The times of waits come from the scenario, not from what the product has stored about them.
"""

from collections import Counter

from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.table_status import describe_tables

from .operations import Definition
from .oracle import NEVER, STREAMS, Oracle, Table, from_us, get_time
from .world import World


class RetentionChecks:
    def __init__(self, world: World, oracle: Oracle, outcomes: Counter[str]) -> None:
        self._world = world
        self._oracle = oracle
        self._outcomes = outcomes
        self.highest_cutoff = NEVER

    def restart_wait(self, table: Table) -> None:
        """Note that a table is new or has advanced, or that the retention age has changed."""
        table.awaited_since = self._world.read_true_time()

    def maintain(self) -> None:
        """Run maintenance, and check that it overtakes only the tables that have stood still for long enough."""
        world = self._world
        before = world.lake.snapshot().progress
        unstored = {name: self._find_first_unstored(name) for name in self._oracle.tables if world.retention_s}
        world.maintain()
        after = world.lake.snapshot().progress
        for stream, age_s in world.retention_s.items():
            cutoff = after.read_retention(stream).cutoff
            if cutoff == before.read_retention(stream).cutoff:
                continue
            assert cutoff <= world.read_true_time() - age_s * 1_000_000, "retention: it has deleted rows too early"
            assert cutoff > before.read_retention(stream).cutoff, "retention: it has lowered a real cutoff"
            self.highest_cutoff = max(self.highest_cutoff, cutoff)
            for name, table in self._oracle.tables.items():
                is_reader = table.definition.kind != "view" and stream in self._oracle.list_reads(name)
                if is_reader and cutoff > max(
                    unstored[name] + table.definition.lookback_us, _find_needed_from(table, stream)
                ):
                    waited_s = (world.read_true_time() - table.awaited_since) / 1e6
                    assert waited_s >= age_s / 4, f"retention: it has waited only {waited_s} s for {name}"
                    self._expect_remark(name, "stopped waiting")
                    self._outcomes["overtaken"] += 1

    def _find_first_unstored(self, name: str) -> int:
        """Return the time of the first result that queries get, and so the oracle has, but that is not stored."""
        snapshots = [self._world.lake.snapshot(merged=merged) for merged in (True, False)]
        if self._oracle.tables[name].definition.kind != "stored" or name not in snapshots[1].tables:
            return NEVER
        current, stored = (
            {(get_time(row), repr(sorted(item for item in row.items() if item[1] is not None))) for row in rows}
            for rows in (snapshot.query(f"FROM {name}").dicts() for snapshot in snapshots)
        )
        return min((time for time, _ in current ^ stored), default=-NEVER)

    def check_start(self, name: str, before: InternalSnapshot) -> None:
        """A table that has started in the snapshot `before` must say so if it leaves out rows."""
        for stream in {*STREAMS} & {*before.tables} & {*self._oracle.list_reads(name)}:
            cutoff = before.progress.read_retention(stream).cutoff
            if any(
                get_time(row) < cutoff and not row.get("unset_clock") for row in before.query(f"FROM {stream}").dicts()
            ):
                self._expect_remark(name, "older rows are excluded", "may be incomplete")
                self._outcomes["excluded"] += 1

    def check_edit(self, definition: Definition) -> bool:
        """Check the outcome of registering a definition that has a layout. Return True if it was refused."""
        name = definition.name
        table = self._oracle.tables.get(name)
        is_refused = "its edit is refused" in self._read_remarks(name)
        if table is None or table.definition == definition:
            assert not is_refused, f"retention: {name} is refused without an edit"
            return False
        cutoff = self._world.lake.snapshot().progress.read_retention("readings").cutoff
        horizon = max(table.horizon, cutoff, *(start for start, _ in table.withheld_by_key.values()))
        is_frozen = self._has_results_before(name, horizon)
        is_damaging = is_frozen and definition.layout != table.definition.layout
        assert is_refused == is_damaging, f"retention: the edit of {name} is {'refused' if is_refused else 'accepted'}"
        if is_frozen and not is_refused:
            self._expect_remark(name, f"its definition applies from {from_us(horizon):%Y-%m-%d %H:%M:%S}")
        return is_refused

    def note_lookup_change(self) -> None:
        for name, table in self._oracle.tables.items():
            if table.definition.layout and self._has_results_before(name, table.horizon):
                table.has_missed_lookup = True

    def check_idle(self) -> None:
        for name, table in self._oracle.tables.items():
            if table.has_missed_lookup:
                self._expect_remark(name, "the change to sites applies from")

    def _has_results_before(self, name: str, horizon: int) -> bool:
        snapshot = self._world.lake.snapshot(merged=False)
        rows = snapshot.query(f"FROM {name}").dicts() if name in snapshot.tables else []
        return any(get_time(row) < horizon for row in rows)

    def _read_remarks(self, name: str) -> str:
        (table,) = (table for table in describe_tables(self._world.lake.snapshot()) if table.entry.name == name)
        fields = table.to_json(self._world.clock.time_us())
        return "\n".join(fields["warnings"] + fields["notes"])

    def _expect_remark(self, name: str, *texts: str) -> None:
        remarks = self._read_remarks(name)
        assert any(text in remarks for text in texts), f"retention: {name} does not say {texts}, but {remarks!r}"


def _find_needed_from(table: Table, stream: str) -> int:
    if table.definition.kind == "keyed":
        return min(table.withheld_by_key.get(device, (NEVER,))[0] for device in "abcz")
    return table.withheld.get(stream, (NEVER,))[0]
