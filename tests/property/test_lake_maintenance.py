"""Property tests for lake maintenance: the cost of compaction, and the survival of rows and pinned snapshots."""

import math
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

import lake
from edgewater.system.clock import ManualClock
from lake.compaction import compaction_plan
from lake.compaction.compaction_plan import FILES_MIN, GROWTH, FileStats, MergeLimits, choose_files_to_merge
from lake.maintenance import file_deletion
from lake.maintenance.scheduler import Maintenance
from lake.maintenance.vacuum_plan import plan_vacuum
from lake.tables.aggregate import partials_from
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_log import AT_US, HandmadeLog, decision, lease, make_staging_id
from tests.support.data.lake_rows import readings
from tests.support.faults.lake_keeper import run_maintenance

LIMITS = MergeLimits(1 << 40, 1 << 30)
HOUR_S = 3600
DAY_US = 86_400_000_000


@given(st.lists(st.integers(1, 100_000), max_size=300), st.randoms(use_true_random=False))
def test_compaction_rewrites_a_row_logarithmically_often_and_leaves_few_files(
    sizes: list[int], generator: random.Random
) -> None:
    files: list[FileStats] = []
    rewritten: dict[str, int] = {}
    for number, rows in enumerate(sizes):
        files.append(FileStats(f"a{number}", rows, rows))
        rewritten[f"a{number}"] = 0
        while generator.random() < 0.7 and (chosen := choose_files_to_merge(files, LIMITS)):
            files = [file for file in files if file not in chosen]
            merged = sum(file.rows for file in chosen)
            assert max(file.rows for file in chosen) * GROWTH <= merged
            files.append(FileStats(f"m{number}-{len(rewritten)}", merged, merged))
            rewritten[files[-1].path] = 1 + max(rewritten[file.path] for file in chosen)
    total = sum(sizes)
    assert max(rewritten.values(), default=0) <= math.log(max(1, total), GROWTH) + 1e-9
    while chosen := choose_files_to_merge(files, LIMITS):
        files = [*(file for file in files if file not in chosen), FileStats("m", 1, sum(file.rows for file in chosen))]
    assert len(files) < FILES_MIN + 1 + math.log(max(1, total), GROWTH / (GROWTH - 1))


def simulate_commits(days: int, rows_per_day: int, move: Callable[[int], tuple[int, int]]) -> list[FileStats]:
    """Return the files that a commit every six hours leaves. `move` gives a commit's bounds from its time."""
    files: list[FileStats] = []
    for number in range(days * 4):
        files.append(FileStats(f"a{number}", 1, rows_per_day // 4, *move(number * DAY_US // 4)))
        while chosen := choose_files_to_merge(files, MergeLimits(1 << 40, 20_000_000)):
            bounds = min(file.low_us for file in chosen), max(file.high_us for file in chosen)
            merged = FileStats(f"m{number}-{len(files)}", 1, sum(file.rows for file in chosen), *bounds)
            files = [*(file for file in files if file not in chosen), merged]
    return files


@pytest.mark.parametrize("rows_per_day", [12_000, 60_000, 200_000])
def test_compaction_leaves_no_large_file_of_many_weeks(rows_per_day: int) -> None:
    files = simulate_commits(400, rows_per_day, lambda at_us: (at_us, at_us))
    long_files = [file for file in files if file.high_us - file.low_us > 2 * compaction_plan.PERIOD_US]
    assert all(file.rows < FILES_MIN * compaction_plan.PERIOD_ROWS_MIN for file in long_files)
    assert len(files) <= 400 // 4


def test_rows_with_stray_times_do_not_keep_large_files_from_merging(seed: int) -> None:
    generator = random.Random(seed)

    def add_strays(at_us: int) -> tuple[int, int]:
        return at_us - generator.randrange(9999) * DAY_US, at_us + generator.randrange(9999) * DAY_US

    without_times = simulate_commits(40, 2_400_000, lambda _: (0, 0))
    assert len(simulate_commits(40, 2_400_000, add_strays)) <= len(without_times) + FILES_MIN


@given(st.lists(st.tuples(st.integers(1, 1000), st.integers(1, 1000)), max_size=60))
def test_merge_stays_within_its_byte_row_and_file_limits(files: list[tuple[int, int]]) -> None:
    facts = [FileStats(str(index), size, rows) for index, (size, rows) in enumerate(files)]
    chosen = choose_files_to_merge(facts, MergeLimits(4000, 3000))
    assert sum(file.size for file in chosen) <= 4000
    assert sum(file.rows for file in chosen) <= 3000
    assert not chosen or FILES_MIN <= len(chosen) <= compaction_plan.INPUTS_MAX
    assert len({file.path for file in chosen}) == len(chosen)


@given(st.integers(0, 1 << 32))
def test_file_is_never_marked_for_deletion_while_a_retained_snapshot_needs_it(seed: int) -> None:
    generator = random.Random(seed)
    handmade = HandmadeLog()
    handmade.apply_record(lease(0))
    paths: list[str] = []
    live: set[str] = set()
    kept: list[tuple[int | None, set[str]]] = []
    staged: dict[str, str] = {}
    gone: set[str] = set()
    for step in range(60):
        handmade.at_us += generator.choice([1, 1_000_000, 600_000_000, 2_400_000_000])
        act = generator.random()
        if act < 0.3:
            name = f"f{step}"
            staged[name] = make_staging_id(name, handmade.state.number)
            paths.append(f"tables/t/{staged[name]}-0.parquet")
        elif act < 0.6 and staged:
            name = generator.choice(sorted(staged))
            base = int(staged.pop(name)[:16], 16)
            removes = tuple(generator.sample(sorted(live), min(len(live), generator.randrange(2))))
            file = f"{make_staging_id(name, base)}-0.parquet"
            if handmade.apply_record(decision(name, base=base, adds=(file,), removes=removes)) is None:
                live = (live - set(removes)) | {file}
        elif act < 0.8 and handmade.state.pending:
            handmade.publish(max(handmade.state.pending))
            kept = [(handmade.at_us if until is None else until, files) for until, files in kept]
            kept.append((None, set(live)))
        else:
            found = plan_vacuum(handmade.state, paths, handmade.at_us)
            for staging_id in found.to_abort:
                assert staging_id not in handmade.state.decided
            gone |= {path.rpartition("/")[2] for path in (*found.files, *found.orphans)}
        clock_us = handmade.state.clock_us
        oldest_us = clock_us - HOUR_S * 1_000_000
        kept = [(until, files) for until, files in kept if until is None or until >= oldest_us]
        for _, needed in [*kept, (0, live)]:
            assert not gone & needed


class World:
    """A lake with its upkeep, and what must be in it."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.generator = random.Random(seed)
        self.clock = ManualClock(AT_US)
        self.here = lake.open(directory, create=True, clock=self.clock)
        self.maintenance = Maintenance(self.here._commits, {"events": 6 * HOUR_S})
        self.seq = 0
        self.rows: Counter[tuple[int, int, float]] = Counter()
        self.events: list[int] = []
        self.pinned: list[tuple[float, lake.Snapshot, Counter[tuple[int, int, float]]]] = []

    def append(self) -> None:
        """A transaction over three tables."""
        self.seq += 1
        count = self.generator.randrange(1, 30)
        values = [float(self.generator.randrange(100)) for _ in range(count)]
        rows = readings(count, seq=self.seq, device=f"d{self.generator.randrange(3)}", values=values)
        ages_s = [self.generator.choice([0, 1, 3, 8]) * HOUR_S for _ in range(4)]
        events = [self.clock.time_us() - age_s * 1_000_000 for age_s in ages_s]
        self.here.commit(
            {
                "readings": rows,
                "readings_1m": partials_from(rows),
                "events": pa.table({"ts": pa.array(events, pa.timestamp("us", tz="UTC"))}),
            }
        )
        self.rows.update((self.seq, row, value) for row, value in enumerate(values))
        self.events += events

    def orphan(self) -> None:
        """Something is staged and never decided."""
        self.here._commits.prepare({"readings": readings(3, seq=10**6)})

    def step(self) -> None:
        """Upkeep does the next thing; in the middle of it, somebody may append."""
        self.maintenance.step(self.append if self.generator.random() < 0.3 else lambda: None)

    def pin(self) -> None:
        """Somebody takes a snapshot."""
        self.pinned.append((self.clock.monotonic_s(), self.here.snapshot(), Counter(self.rows)))

    def check(self) -> None:
        """The newest snapshot, and those of the last hour, have what they had."""
        now_s = self.clock.monotonic_s()
        self.pinned = [pin for pin in self.pinned if pin[0] > now_s - HOUR_S]
        for _, snapshot, rows in [*self.pinned, (0.0, self.here.snapshot(), self.rows)]:
            found = snapshot.query("SELECT seq, row, value FROM readings").arrow()
            assert Counter(zip(*(column.to_pylist() for column in found.columns), strict=True)) == rows
            folded = snapshot.query(
                "SELECT sum(count)::BIGINT AS n, sum(sum) AS s, count(*) AS k FROM readings_1m"
            ).arrow()
            ((n, s, _),) = zip(*(column.to_pylist() for column in folded.columns), strict=True)
            assert (n or 0, s or 0) == (sum(rows.values()), sum(value * times for (_, _, value), times in rows.items()))
        events = self.here.query("SELECT epoch_us(ts) AS ts FROM events").arrow()["ts"].to_pylist()
        assert not Counter(events) - Counter(self.events)
        border_us = self.clock.time_us() - 6 * HOUR_S * 1_000_000
        young = Counter(event for event in self.events if event >= border_us)
        assert not young - Counter(events), "a row that is not too old was taken out"

    def check_aggregates(self) -> None:
        """All columns of the aggregates, folded several times over by now, are those of the raw rows."""
        query = "SELECT * EXCLUDE ({0}), {0} FROM {1} ORDER BY ALL"
        exact, rounded = "sum, mean, m2", ["sum", "mean", "m2"]
        found = self.here.query(query.format(exact, "readings_1m")).arrow()
        wanted = partials_from(self.here.table("readings").scan().arrow())
        wanted = wanted.sort_by([(name, "ascending") for name in ("minute", "device", "name")]).select(
            found.schema.names
        )
        assert found.drop_columns(rounded).to_pylist() == wanted.drop_columns(rounded).to_pylist()
        for name in rounded:
            assert found[name].to_pylist() == pytest.approx(wanted[name].to_pylist())


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(2))
def test_rows_and_pinned_snapshots_survive_maintenance_in_any_order(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction_plan, "FILES_MIN", 3)
    monkeypatch.setattr(compaction_plan, "GROWTH", 2)
    monkeypatch.setattr(file_deletion, "INTERVAL_S", 0.0)
    world = World(tmp_path / "lake", seed)
    world.append()
    world.orphan()
    for count in range(28):
        act = world.generator.choices(
            [world.append, world.step, world.orphan, world.pin, lambda: world.clock.advance(900)], [5, 8, 1, 2, 3]
        )[0]
        act()
        if count % 7 == 6:
            world.check()
    run_maintenance(world.maintenance)
    world.check()
    world.clock.advance(2 * HOUR_S)
    run_maintenance(world.maintenance)
    world.clock.advance(2 * HOUR_S)
    run_maintenance(world.maintenance)
    world.check()
    world.check_aggregates()
    needed = len(world.here.snapshot().files("readings"))
    assert len(list_data_files(tmp_path / "lake/tables/readings")) == needed
    assert world.maintenance.report.merges
    assert world.maintenance.report.rows_expired
    assert world.maintenance.report.orphans_deleted
