"""Test that maintenance avoids work whose result it would throw away, and that its pauses delay no check."""

from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

import lake
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater.limits import MIB
from edgewater.system.clock import ManualClock
from lake.compaction.batch_reading import read_batches
from lake.compaction.compaction_plan import FILES_MIN
from lake.damage.inspection import LakeInspector
from lake.derived import evaluation
from lake.maintenance import hourly_rollup, summary_writer
from lake.maintenance.file_replacement import INPUT_CHECK_INTERVAL_S
from lake.maintenance.scheduler import Maintenance
from lake.snapshot import unwrap_snapshot
from lake.tables.aggregate import partials_from
from stream_jobs.worker.maintenance_thread import IDLE_S_MAX
from tests.support.cases import as_extended
from tests.support.data.data_files import list_data_files
from tests.support.data.lake_log import AT_US
from tests.support.data.lake_rows import readings

ROWS = 4000
SERIES_MAX = ROWS // summary_writer.SHRINKAGE_MIN


@pytest.fixture
def clock():
    return ManualClock(AT_US)


@pytest.fixture
def here(tmp_path, clock):
    with lake.open(tmp_path, create=True, clock=clock) as opened:
        yield opened


@pytest.mark.parametrize(
    "series", [SERIES_MAX, SERIES_MAX + 1, ROWS, *as_extended(1, SERIES_MAX * 9 // 10, SERIES_MAX * 11 // 10)]
)
def test_summary_is_computed_exactly_if_it_is_kept(here, monkeypatch, series):
    build_sql = Mock(wraps=summary_writer.build_summary_sql)
    monkeypatch.setattr(summary_writer, "build_summary_sql", build_sql)
    monkeypatch.setattr(summary_writer, "ROWS_MIN", ROWS)
    here.commit({"readings": readings(ROWS, names=[f"n{number}" for number in range(series)], step_us=1)})
    here.maintain()
    assert build_sql.call_count == len(unwrap_snapshot(here.snapshot()).summaries("readings")) == (series <= SERIES_MAX)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_long_merge_stops_early_only_if_one_of_its_files_is_removed(here, clock, monkeypatch, is_overtaken):
    monkeypatch.setattr("lake.compaction.file_merging.ROW_GROUP_ROWS", 1)
    monkeypatch.setattr("lake.compaction.file_merging.PART_BYTES", 1)
    monkeypatch.setattr("lake.compaction.file_merging.RunMerger", merge_by_file)
    for seq in range(FILES_MIN):
        here.commit({"readings": readings(10, seq=seq)})
    maintenance = Maintenance(here._commits)
    folder = Path(here.location) / "tables/readings"
    old_files = set(list_data_files(folder))
    rests = []

    def rest():
        if set(list_data_files(folder)) == old_files:
            return  # The merge has not begun to write.
        if is_overtaken and not rests:
            here.transact(lambda change: change.delete("readings", "seq = 0"))
        rests.append(clock.monotonic_s())
        clock.advance(INPUT_CHECK_INTERVAL_S)

    description = maintenance.step(rest)
    assert ("was cancelled" in description) == is_overtaken
    assert (len(rests) == 1) == is_overtaken
    assert (maintenance.report.given_up, maintenance.report.merges) == (is_overtaken, not is_overtaken)
    assert len(set(list_data_files(folder)) - old_files) == (not is_overtaken)
    assert here.snapshot().rows("readings") == 10 * (FILES_MIN - is_overtaken)


@pytest.mark.parametrize(
    ("machine_mib", "limit_mib"), [(3000, 256), (4096, 512), *as_extended((900, 256), (24_000, 3000))]
)
def test_hours_get_more_memory_only_on_a_large_machine(here, monkeypatch, machine_mib, limit_mib):
    for module in ("lake.query.memory_budget", "lake.maintenance.file_replacement"):
        monkeypatch.setattr(f"{module}.read_memory_bytes", lambda: machine_mib * MIB)
    evaluate_parts = Mock(wraps=evaluation.evaluate_parts)
    monkeypatch.setattr(evaluation, "evaluate_parts", evaluate_parts)
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1)
    here.commit({"readings_1m": partials_from(readings(10))})
    assert here.maintain() == ["readings_1h: refreshed"]
    assert evaluate_parts.call_args.args[0].limits.result_bytes == limit_mib * MIB


def test_hours_that_fail_after_long_work_get_a_tenth_of_the_time(here, clock, monkeypatch):
    attempts_s = []

    def fail_slowly(*_):
        attempts_s.append(clock.monotonic_s())
        clock.advance(100)
        raise RejectError("out of memory")

    monkeypatch.setattr(evaluation, "evaluate_parts", fail_slowly)
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1)
    here.commit({"readings_1m": partials_from(readings(10))})
    maintenance = Maintenance(here._commits)
    while clock.monotonic_s() < 2500:
        with suppress(RejectError):
            maintenance.step()
        clock.advance(100)
    assert attempts_s == [0, 1000, 2000]


def merge_by_file(schema, *_):
    """Stand in for RunMerger with one batch for each file, so that a small merge has several parts."""
    return Mock(merge_files=lambda files: (batch for path, _ in files for batch in read_batches(path, schema)))


@pytest.mark.parametrize("pause_s", [1, IDLE_S_MAX])
def test_check_for_damage_reads_a_small_file_a_second_whatever_the_pause(here, clock, monkeypatch, pause_s):
    find_damage = Mock(return_value={})
    monkeypatch.setattr(LakeInspector, "list_parquet_files", lambda _: [f"file-{number}" for number in range(100)])
    monkeypatch.setattr(LakeInspector, "find_damage", find_damage)
    maintenance = Maintenance(here._commits, verifies=True)
    clock.advance(60)
    for _ in range(0, 31, int(pause_s)):
        maintenance.step()
        clock.advance(pause_s)
    assert sum(path.startswith("file-") for call in find_damage.call_args_list for path in call.args[0]) == 31


def test_report_says_whether_the_minutes_are_a_view(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        opened.commit({"readings": readings(10)})
    for kind in ("view", "table"):
        assert main(["lake", "minutes", kind, "--dir", str(tmp_path)]) == 0
        with lake.open(tmp_path) as opened:
            maintenance = Maintenance(opened._commits)
            maintenance.step()
        assert maintenance.report.minutes_are_view == (kind == "view")
