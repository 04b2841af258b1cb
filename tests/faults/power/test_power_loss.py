"""Simulate power loss. Unsynced data may be missing, torn or corrupt, but accepted data must survive.

The unmodified product runs on the file layer in `tests.support.faults.power_disk`. The same rules are applied to
SQLite's files, whose guarantees are described at https://www.sqlite.org/atomiccommit.html (rollback journal) and
https://www.sqlite.org/wal.html (write-ahead log, synchronous=FULL).
"""

import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater_server.brokers.log_server.catalog import CommittedOffset, OffsetStore
from lake.stores.storage import DirectoryStorage
from lake.tables.delta import DeltaLog
from lake.tables.delta_files import read_file_list
from lake.tables.schema import columns_from_schema
from lake.transaction_log.records import File, TableChange
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.power_disk import PowerDisk, tear_write
from tests.support.faults.power_run import Outcome, Workload, run, search_for_violation

from .lake_workload import LakeWorkload
from .log_workload import LogWorkload
from .sender_workload import SenderWorkload
from .spool_workload import SpoolWorkload

WorkloadFactory = Callable[[random.Random], Workload]

_NOT_PROMISED = "commits of consumer groups may be lost with the power, and the records are read again (catalog.py)"
_BETWEEN = "needed only if a kill between two calls precedes the power loss; the workload is killed between steps"
_DAMAGE_ONLY = "an older synced offset matters only if the disk damages synced records, which this one never does"
HARMLESS = {
    "sqlite spool.sqlite-journal (folder)": "the journal is needed for one sector of a file that is being made",
    "sqlite offsets.sqlite-journal (file)": _NOT_PROMISED,
    "sqlite offsets.sqlite-journal (folder)": _NOT_PROMISED,
    "sqlite offsets.sqlite-wal (folder)": _NOT_PROMISED,
    # SQLite syncs its write-ahead log before a checkpoint, which some runs reach.
    "sqlite offsets.sqlite-wal (file)": _NOT_PROMISED,
    "edgewater_server.brokers.log_server.segment_summary:store_summary (file)": (
        "a torn seal is found by its checksum; its producers are not modelled"
    ),
    "edgewater_server.brokers.log_server.compaction:rewrite (folder)": (
        "the sync after the rename covers the same names"
    ),
    "edgewater_server.brokers.log_server.recovery:_remove (folder)": _BETWEEN,
    "edgewater_server.brokers.log_server.recovery:_set_aside (folder)": _BETWEEN,
    "edgewater_server.brokers.log_server.store:LogStore.__init__ (folder)": _BETWEEN,
    "edgewater_server.brokers.log_server.store:LogStore.remove_doomed (folder)": _BETWEEN,
    "edgewater_server.brokers.log_server.synced_offset:store_synced_offset (file)": _DAMAGE_ONLY,
    "edgewater_server.brokers.log_server.synced_offset:store_synced_offset (folder)": _DAMAGE_ONLY,
}
"""The syncs that can be removed without breaking a guarantee that the workloads check, each with the reason."""


def _run_seeds(
    create_workload: WorkloadFactory, first: int, seeds: int, directory: Path, lives: int, steps: int
) -> str:
    total = Outcome()
    for number in range(first, first + seeds):
        total.add(run(create_workload, number, directory / str(number), lives=lives, steps=steps))
    assert total.cuts > seeds * lives, "power was never lost in the middle of a step"
    return f"{total.cuts} losses of power in {total.lives} lives, {total.calls} calls: nothing lost or torn"


def test_spool_keeps_accepted_batches_after_power_loss(disks: Path, seed: int) -> None:
    total = _run_seeds(SpoolWorkload, seed, 8, disks, 4, 25)
    print(f"figure: spool: {total}")


def test_agent_loses_at_most_one_commit_interval_and_doubles_nothing_after_power_loss(disks: Path, seed: int) -> None:
    total = _run_seeds(SenderWorkload, seed, 4, disks, 3, 25)
    print(f"figure: sender: {total}")


def test_kafka_log_keeps_acknowledged_records_after_power_loss(disks: Path, seed: int) -> None:
    total = _run_seeds(LogWorkload, seed, 6, disks, 4, 40)
    print(f"figure: log: {total}")


def test_lake_keeps_committed_transactions_after_power_loss(disks: Path, seed: int) -> None:
    total = _run_seeds(LakeWorkload, seed, 3, disks, 3, 10)
    print(f"figure: lake: {total}")


def test_offsets_deleted_with_a_topic_stay_deleted_after_power_loss(disks: Path, seed: int) -> None:
    """If they came back, consumer groups would skip the first records of a new topic with the same name."""
    root, generator = disks / "log", random.Random(seed)
    root.mkdir()
    with PowerDisk(root) as disk, watch_files(root, disk.hook):
        offsets = OffsetStore(root)
        offsets.commit("readers", [CommittedOffset("t", 0, 500)])
        offsets.close()  # which syncs
        offsets = OffsetStore(root)
        offsets.delete_topic("t")
        for number in range(40):
            disk.cut(disks / str(number), generator)
        offsets.close()
    for number in range(40):
        recovered = OffsetStore(disks / str(number))
        assert recovered.load_committed("readers") == {}, f"cut {number}"
        recovered.close()


def test_table_is_readable_after_power_loss_during_a_delta_checkpoint(
    disks: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.tables.delta.COMMITS_BETWEEN_CHECKPOINTS", 3)
    generator, root = random.Random(seed), disks / "lake"
    storage = DirectoryStorage(root)
    storage.make_folders()
    log, columns = DeltaLog(storage, "tables/t", "id", 3600), columns_from_schema(pa.schema([("a", pa.int64())]), "t")
    log.start_from(-1)
    cuts = []

    def cut(call: Call) -> None:
        for _ in range(4):
            cuts.append(disks / str(len(cuts)))
            disk.cut(cuts[-1], generator)

    for number in range(1, 7):
        change = TableChange(adds=(File(f"f{number}", 1, {"numRecords": 1}),))
        assert log.commit(columns, {number: change}, number, 0) == number
        log.start_from(number)
        cuts.clear()
        with PowerDisk(root) as disk, watch_files(root, disk.hook):
            disk.before = cut
            assert log.checkpoint_if_due() is (number in (3, 6))
        for image in cuts:
            assert len(read_file_list(DirectoryStorage(image), "tables/t", number)) == number
            shutil.rmtree(image)
    assert cuts


def _list_sync_sites(
    create_workload: WorkloadFactory, directory: Path, seeds: int, lives: int, steps: int
) -> list[str]:
    total = Outcome()
    for number in range(seeds):
        total.add(run(create_workload, number, directory / f"sites-{number}", lives=lives, steps=steps))
    return sorted(total.sites)


def _check_each_sync_is_needed(
    create_workload: WorkloadFactory, directory: Path, seeds: int, seeds_max: int, lives: int, steps: int
) -> str:
    """Assert that removing any one sync causes a violation. Return a report of how many seeds each took."""
    needed = {}
    for site in _list_sync_sites(create_workload, directory, seeds, lives, steps):
        if site in HARMLESS:
            continue

        def ignore(call: Call, site: str = site) -> bool:
            return f"{call.site} ({'folder' if call.operation == 'sync-folder' else 'file'})" == site

        seeds_tried, violation = search_for_violation(
            create_workload,
            directory / "without",
            first_seed=0,
            seeds_max=seeds_max,
            lives=lives,
            steps=steps,
            ignore=ignore,
        )
        assert seeds_tried, f"no violation without the sync by {site} within {seeds_max} seeds"
        needed[site] = seeds_tried
        assert violation
    return "\n".join(f"  {count:>3} seeds without {site}" for site, count in needed.items())


@pytest.mark.extended
def test_spool_loses_data_if_any_sync_is_removed(disks: Path) -> None:
    print(f"figure: spool:\n{_check_each_sync_is_needed(SpoolWorkload, disks, 1, 20, 4, 25)}")


@pytest.mark.extended
def test_kafka_log_loses_or_tears_data_if_any_sync_is_removed(disks: Path) -> None:
    print(f"figure: log:\n{_check_each_sync_is_needed(LogWorkload, disks, 3, 60, 4, 40)}")


def test_simulated_disk_guarantees_only_synced_bytes_and_names(tmp_path: Path) -> None:
    root = tmp_path / "disk"
    root.mkdir()
    (root / "kept").write_bytes(b"a" * 2000)
    with PowerDisk(root) as disk:
        (root / "kept").write_bytes(b"b" * 3000)
        (root / "new").write_bytes(b"c")
        states = set()
        for number in range(60):
            target = tmp_path / str(number)
            disk.cut(target, random.Random(number))
            content = (target / "kept").read_bytes()
            assert set(content) <= set(range(256))
            assert 2000 <= len(content) <= 3000
            states.add((content[:1], len(content), (target / "new").exists()))
        assert len(states) > 6
        disk.hook(Call("sync", str(root / "kept"), "test"))
        disk.hook(Call("sync", str(root / "new"), "test"))
        disk.hook(Call("sync-folder", str(root), "test"))
        for number in range(100, 120):
            disk.cut(tmp_path / str(number), random.Random(number))
            assert (tmp_path / str(number) / "kept").read_bytes() == b"b" * 3000
            assert (tmp_path / str(number) / "new").read_bytes() == b"c"


def test_simulated_torn_write_mixes_old_and_new_bytes() -> None:
    old, new = b"\0" * 4096, b"\0" * 700 + b"\xff" * 2000 + b"\0" * 1396
    seen = set()
    for number in range(300):
        result = tear_write(old, new, random.Random(number))
        wrong = [at for at in range(len(result)) if result[at] not in (old[at], new[at])]
        assert len(wrong) <= 1
        assert result[:700] == old[:700]
        seen.add(result)
    assert {old, new} <= seen
    assert len(seen) > 50


def test_power_loss_failure_names_the_seed_run_and_call(disks: Path) -> None:
    _, text = search_for_violation(
        SpoolWorkload, disks, first_seed=0, seeds_max=20, lives=3, steps=10, ignore=lambda call: True
    )
    assert re.match(r"seed \d+, life \d+, power lost before .*accepted .* is None", text), text
