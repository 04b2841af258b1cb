"""Test how several workers divide compaction and summaries, and that the leader takes what they leave."""

from collections import Counter
from collections.abc import Collection
from pathlib import Path
from unittest.mock import Mock

import pyarrow as pa
import pytest

import lake
from edgewater.errors import RejectError, RetryError
from edgewater.system.clock import ManualClock
from lake.compaction.compaction_plan import FILES_MIN, FileStats
from lake.damage.reports import list_reported_paths
from lake.maintenance import file_ownership, file_replacement, summary_writer
from lake.maintenance.file_ownership import DIVIDED_TABLE_BYTES_MIN, WAIT_S_MAX, WAIT_S_MIN, FileOwnership
from lake.maintenance.scheduler import Maintenance
from lake.maintenance.table_cache import RELOAD_COMMITS, RELOAD_INTERVAL_S, CachedTable
from lake.snapshots.progress import SLOTS, find_slot
from lake.tables import delta_files
from lake.tables.schema import STORED_HOURS
from stream_jobs.hosting.worker_maintenance import choose_maintenance_slots
from stream_jobs.jobs.job import DEFAULT_JOB, Job
from tests.support.data.lake_log import AT_US
from tests.support.data.lake_rows import readings
from tests.support.faults.lake_keeper import append, run_maintenance

TABLE_SLOT = find_slot("readings")
OTHER_SLOTS = set(range(SLOTS)) - {TABLE_SLOT}
EVEN, ODD = set(range(0, SLOTS, 2)), set(range(1, SLOTS, 2))
WAIT_S = WAIT_S_MIN + 1
ROWS = 20


class Site:
    """A lake whose writer is the leader, on a manual clock."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = ManualClock(AT_US)
        self.lake = lake.open(directory, create=True, clock=self.clock)
        self.commits = 0

    def write(self, commits: int) -> None:
        for _ in range(commits):
            self.commits += 1
            self.lake.commit({"readings": readings(ROWS, seq=self.commits)})

    def lead(self, slots: Collection[int] | None) -> Maintenance:
        return Maintenance(self.lake._commits, get_slots=lambda: slots)

    def follow(self, slots: Collection[int] | None) -> Maintenance:
        return Maintenance(lake.open(self.directory, clock=self.clock)._commits, get_slots=lambda: slots)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock. The leader keeps its lease."""
        self.clock.advance(seconds)
        self.lake._commits.coordinator.advance_log_clock()

    def list_files(self) -> set[str]:
        self.lake._commits.publish()
        return {Path(file).name for file in self.lake.snapshot().files("readings")}

    def check_rows(self) -> None:
        self.lake._commits.publish()
        counts = self.lake.query("SELECT seq, count(*) AS n FROM readings GROUP BY seq ORDER BY seq").arrow()
        assert counts.to_pylist() == [{"seq": seq + 1, "n": ROWS} for seq in range(self.commits)]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    site = Site(tmp_path / "lake")
    yield site
    site.lake.close()


@pytest.fixture
def divided(monkeypatch):
    monkeypatch.setattr(file_ownership, "DIVIDED_TABLE_BYTES_MIN", 0)


def select_slots(names, slots):
    return {name for name in names if find_slot(name) in slots}


def write_until_owned(site, slots, count=FILES_MIN):
    while len(select_slots(site.list_files(), slots)) < count:
        site.write(1)


def make_table(name, names, size=DIVIDED_TABLE_BYTES_MIN, rows=10):
    return CachedTable(name, (), 0, 0.0, tuple(FileStats(path, size, rows) for path in names))


@pytest.mark.parametrize("workers", [1, 2, 3, 4])
@pytest.mark.parametrize(
    ("name", "size", "is_divided"),
    [
        ("readings", DIVIDED_TABLE_BYTES_MIN, True),
        ("readings", 1, False),
        ("means", 10**9, False),
        (STORED_HOURS, 10**9, False),
    ],
)
def test_each_file_has_one_owner(workers, name, size, is_divided):
    table = make_table(name, map(str, range(100)), size)
    shares = []
    for number in range(workers):
        ownership = FileOwnership(ManualClock())
        ownership.assign(range(number, SLOTS, workers), {"means"}, is_leader=number == workers - 1)
        shares.append(ownership.select_files(table))

    assert Counter(file for share in shares for file in share) == Counter(table.files)
    assert sum(map(bool, shares)) == (workers if is_divided else 1)
    assert name != STORED_HOURS or shares[-1]


def test_leader_leaves_old_files_to_an_owner_that_keeps_merging():
    clock = ManualClock()
    leader = FileOwnership(clock)
    leader.assign((), (), is_leader=True)
    old = [f"old-{number}" for number in range(100)]
    merged = sorted(select_slots((f"new-{number}" for number in range(200)), EVEN))

    for _ in range(5):
        leader.select_files(make_table("readings", [*old, *merged]))
        clock.advance(WAIT_S / 2)
        overdue = leader.select_files(make_table("readings", old))
    assert {file.path for file in overdue} == select_slots(old, ODD)


def test_large_file_waits_longer_because_its_merge_may_be_running():
    clock = ManualClock()
    leader = FileOwnership(clock)
    leader.assign((), (), is_leader=True)
    table = make_table("readings", ["large"], rows=9_000_000)
    leader.select_files(table)
    clock.advance(WAIT_S_MAX - 1)
    assert leader.select_files(table) == []
    clock.advance(1)
    assert leader.select_files(table) == list(table.files)


@pytest.mark.usefixtures("divided")
def test_follower_merges_only_the_files_of_its_slots(site):
    write_until_owned(site, EVEN)
    write_until_owned(site, ODD)
    before = site.list_files()
    follower = site.follow(EVEN)

    assert "merged into" in follower.step()
    assert before - site.list_files() == select_slots(before, EVEN)
    assert follower.step() is None
    assert (follower.report.elected, follower.report.caught_up_us) == (False, AT_US)
    site.check_rows()


def test_small_table_is_merged_whole_by_the_owner_of_its_name(site):
    site.write(2 * FILES_MIN)
    assert run_maintenance(site.follow(OTHER_SLOTS)) == []
    assert len(run_maintenance(site.follow({TABLE_SLOT}))) == 1
    assert len(site.list_files()) == 1
    site.check_rows()


@pytest.mark.parametrize("bytes_min", [0, DIVIDED_TABLE_BYTES_MIN])
def test_leader_keeps_up_with_slots_that_have_no_owner(site, monkeypatch, bytes_min):
    monkeypatch.setattr(file_ownership, "DIVIDED_TABLE_BYTES_MIN", bytes_min)
    leader = site.lead(())
    site.write(FILES_MIN)
    run_maintenance(leader)
    assert leader.report.merges == 0

    # Its own merges must not pass for those of an owner.
    for merges in range(1, 5):
        site.pass_time(WAIT_S / 2)
        site.write(FILES_MIN)
        run_maintenance(leader)
        assert leader.report.merges == merges - 1
    site.check_rows()


@pytest.mark.usefixtures("divided")
def test_leader_merges_the_tails_of_a_quiet_table(site):
    site.write(FILES_MIN)
    workers = [site.lead({0}), *(site.follow({slot}) for slot in range(1, SLOTS))]
    assert not any(run_maintenance(worker) for worker in workers)

    site.pass_time(WAIT_S)
    run_maintenance(workers[0])
    assert len(site.list_files()) == 1
    site.check_rows()


@pytest.mark.parametrize("slots", [None, range(SLOTS)])
def test_only_worker_merges_everything_at_once(site, slots):
    site.write(FILES_MIN)
    run_maintenance(site.lead(slots))
    assert len(site.list_files()) == 1


@pytest.mark.usefixtures("divided")
def test_follower_loads_a_table_only_when_it_has_enough_files_of_its_own(site, monkeypatch):
    site.lake.commit({"others": pa.table({"n": [1]})})
    slots = set(sorted(OTHER_SLOTS)[:8])
    write_until_owned(site, slots, FILES_MIN - 1)
    follower = site.follow(slots)
    read_file_list = Mock(wraps=delta_files.read_file_list)
    monkeypatch.setattr(delta_files, "read_file_list", read_file_list)

    assert follower.step() is None
    assert read_file_list.call_count == 0

    write_until_owned(site, slots)
    read_file_list.reset_mock()
    assert len(run_maintenance(follower)) == 1
    assert read_file_list.call_count == 1


@pytest.mark.usefixtures("divided")
def test_leader_reloads_a_table_for_the_files_of_others_only_after_a_while(site):
    leader = site.lead(())
    site.write(1)
    run_maintenance(leader)
    site.write(RELOAD_COMMITS)
    run_maintenance(leader)
    assert leader.report.tables["readings"].files == 1

    site.pass_time(RELOAD_INTERVAL_S)
    run_maintenance(leader)
    assert leader.report.tables["readings"].files == 1 + RELOAD_COMMITS


@pytest.mark.usefixtures("divided")
def test_summaries_are_divided_and_the_leader_writes_those_that_wait(site, monkeypatch):
    monkeypatch.setattr(summary_writer, "ROWS_MIN", ROWS)
    monkeypatch.setattr("lake.maintenance.scheduler.choose_files_to_merge", lambda *_: ())
    write_until_owned(site, EVEN)
    write_until_owned(site, ODD, 1)

    def list_summarized():
        return {path.name.removeprefix("v2-") for path in (site.directory / "summaries/readings").iterdir()}

    leader = site.lead(())
    run_maintenance(leader)
    run_maintenance(site.follow(EVEN))
    assert list_summarized() == select_slots(site.list_files(), EVEN)

    site.pass_time(WAIT_S)
    run_maintenance(leader)
    assert list_summarized() == site.list_files()


@pytest.mark.parametrize("is_live", [True, False])
def test_missing_file_is_damage_only_if_it_is_still_in_the_table(site, monkeypatch, is_live):
    site.write(FILES_MIN)
    follower = site.follow({TABLE_SLOT})
    missing = min(site.list_files())
    write_merged_file = file_replacement.write_merged_file

    def pause_before_reading(*arguments, **options):
        monkeypatch.setattr(file_replacement, "write_merged_file", write_merged_file)
        if not is_live:
            run_maintenance(site.lead(None))
        (site.directory / "tables/readings" / missing).unlink()
        return write_merged_file(*arguments, **options)

    monkeypatch.setattr(file_replacement, "write_merged_file", pause_before_reading)
    with pytest.raises(RejectError if is_live else RetryError, match="missing" if is_live else "has removed"):
        follower.step()
    assert list_reported_paths(site.lake._commits.storage) == [f"tables/readings/{missing}"] * is_live


def test_follower_does_not_start_on_files_that_have_been_merged(site):
    site.write(FILES_MIN)
    follower = site.follow({TABLE_SLOT})
    follower.step(lambda: run_maintenance(site.lead(None)))
    assert len(site.list_files()) == 1
    assert (follower.report.bytes_read, follower.report.given_up) == (0, 0)


def test_follower_reports_a_table_that_keeps_failing_until_a_merge_succeeds(site, monkeypatch):
    site.write(FILES_MIN)
    follower = site.follow({TABLE_SLOT})
    with monkeypatch.context() as patch:
        patch.setattr(file_replacement, "write_merged_file", Mock(side_effect=RetryError("no space left")))
        for _ in range(3):
            assert follower.report.failures == []
            site.pass_time(300)
            with pytest.raises(RetryError):
                follower.step()
            assert follower.step() is None

    assert not follower.report.elected
    assert [(notice["level"], notice["text"]) for notice in follower.report.failures] == [
        ("alert", "maintenance of the table readings keeps failing: no space left")
    ]
    site.pass_time(300)
    assert len(run_maintenance(follower)) == 1
    assert follower.report.failures == []


def test_worker_of_a_job_owns_all_files_of_its_own_lake_and_none_beside_default_workers(site):
    assigned = frozenset({1, 2})
    commits = site.lake._commits
    assert choose_maintenance_slots(Job("heat"), assigned, commits) is None

    append(site.lake, 1)
    assert choose_maintenance_slots(Job("heat"), assigned, commits) == frozenset()
    assert choose_maintenance_slots(Job(DEFAULT_JOB), assigned, commits) == assigned
