"""Tests that rewrites, queries, backups and the background check notice damage, and mistake nothing else for it."""

import errno
import re
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.errors import RejectError, RetryError, StopError
from lake.backup import find_damage
from lake.commits import open_commits
from lake.compaction.compaction_plan import FILES_MIN
from lake.damage.data_files import WRONG_ENTRY
from lake.damage.inspection import LakeInspector
from lake.devices.erasure import erase_device
from lake.handle import Lake
from lake.maintenance.background_check import SURVEY_INTERVAL_S
from lake.maintenance.scheduler import Maintenance
from lake.repair.repair import repair_lake
from lake.tables.file_checksums import DamagedFileError
from tests.support.cases import as_extended
from tests.support.data.damaged_lake import append_readings, back_up, delete, flip, maintain, select, truncate


def damage_quietly(path):
    """Change a byte that no reader looks at, so that only the checksum of the whole file shows it."""
    path.write_bytes(path.read_bytes().replace(b"parquet-cpp", b"parquet-cpq"))


def run_background_check(lake, maintenance):
    lake.clock.advance(SURVEY_INTERVAL_S)
    for _ in range(6):
        lake.clock.advance(1)
        maintenance.step()
    return {Path(path).name: problem for path, problem in maintenance.report.damage.items()}


REWRITES = {
    "retention": lambda lake: Lake(lake).maintain({"readings": 3540}),
    "deletion": lambda lake: Lake(lake).transact(lambda change: change.delete("readings", "value = 3")),
    "erasure": lambda lake: erase_device(lake, "a", lake.clock),
}


@pytest.mark.parametrize("rewrite", REWRITES)
def test_rewrite_refuses_a_damaged_file(lake, rewrite):
    path = append_readings(lake, "a", "b")
    damage_quietly(path)
    with pytest.raises(DamagedFileError, match=path.name):
        REWRITES[rewrite](lake)
    assert lake.snapshot().files("readings") == [str(path)]


def test_widening_refuses_a_damaged_file(lake):
    lake.write({"t": pa.table({"n": pa.array([1], pa.int32())})})
    damage_quietly(Path(*lake.snapshot().files("t")))
    with pytest.raises(DamagedFileError):
        lake.write({"t": pa.table({"n": [2**40]})})


def test_compaction_reports_a_damaged_file_and_merges_the_others(lake, capsys):
    files = [append_readings(lake, "a", seq=seq) for seq in range(FILES_MIN + 1)]
    damage_quietly(files[1])
    with pytest.raises(DamagedFileError):
        maintain(lake)

    maintain(lake)
    assert lake.snapshot().files("readings")[1:] == [str(files[1])]
    main(["lake", "status", "--dir", lake.location])
    assert f"{files[1].name} has the wrong checksum" in capsys.readouterr().err


def test_backup_verifies_checksums(lake, tmp_path):
    path = append_readings(lake, "a")
    damage_quietly(path)
    back_up(lake, tmp_path / "backup")
    assert [*find_damage(tmp_path / "backup")] == [f"tables/readings/{path.name} has the wrong checksum"]


@pytest.mark.parametrize("damage", [truncate, delete])
def test_failing_query_names_the_way_out(lake, damage):
    damage(append_readings(lake, "a"))
    for view in ("readings", "wide", "latest", "devices", "wide ORDER BY ts DESC LIMIT 1"):
        with pytest.raises(RejectError, match=r"`edgewater lake (repair|doctor)`"):
            lake.snapshot().query(f"FROM {view}")


@pytest.mark.parametrize("damage", [flip, delete, *as_extended(truncate)])
def test_background_check_names_a_file_across_restarts_until_it_is_repaired(lake, damage):
    path = append_readings(lake, "a")
    damage(path)
    assert run_background_check(lake, Maintenance(lake)) == {}
    assert [*run_background_check(lake, Maintenance(lake, verifies=True))] == [path.name]

    restarted = Maintenance(lake)
    assert [*run_background_check(lake, restarted)] == [path.name]
    lake.close()
    assert not repair_lake(lake.location, None, lake.clock, print, is_confirmed=True)
    assert run_background_check(lake, restarted) == {}


def test_background_check_names_a_file_when_its_report_cannot_be_stored(lake):
    path = append_readings(lake, "a")
    maintenance = Maintenance(lake, verifies=True)
    assert run_background_check(lake, maintenance) == {}

    delete(path)
    Path(lake.location, "damaged").touch()
    assert run_background_check(lake, maintenance) == {path.name: "is missing"}


@pytest.mark.parametrize("damage", [truncate, delete])
def test_background_check_replaces_a_record_that_it_has_read_before(lake, damage):
    append_readings(lake, "a")
    damage(min(Path(lake.location).glob("transactions/*.json")))
    with pytest.raises(StopError):
        open_commits(lake.location).snapshot()

    assert run_background_check(lake, Maintenance(lake, verifies=True)) == {}
    assert select(open_commits(lake.location), "SELECT count(*) FROM readings") == [(20,)]


@pytest.mark.parametrize("bounds", ["max", "(?:min|max)"], ids=["inverted", "plausible"])
def test_wrong_time_in_a_delta_log_expires_nothing_and_is_repaired(lake, bounds):
    path = append_readings(lake, "a")
    commit = max(path.parent.glob("_delta_log/*.json"))
    commit.write_text(re.sub(rf'({bounds}Values.*?ts\\": ?\\")202', r"\g<1>200", commit.read_text()))

    assert run_background_check(lake, Maintenance(lake, {"readings": 86_400}, verifies=True)) == {
        path.name: WRONG_ENTRY
    }
    lake.close()
    assert not repair_lake(lake.location, None, lake.clock, print, is_confirmed=False)
    assert len(open_commits(lake.location).snapshot().scan("readings", start="2020-01-01T00:00Z")) == 20


def test_lake_without_its_identity_does_not_get_a_new_one(lake):
    append_readings(lake, "a")
    Path(lake.location, "lake.json").unlink()
    with pytest.raises(StopError, match=r"has lost its lake\.json"):
        open_commits(lake.location, create=True)


def test_restored_lake_without_its_only_checkpoint_is_not_taken_for_empty(lake, tmp_path):
    append_readings(lake, "a")
    back_up(lake, tmp_path / "restored")
    delete(*tmp_path.glob("restored/transactions/checkpoints/*"))
    location = str(tmp_path / "restored")

    with pytest.raises(StopError, match="edgewater lake repair"):
        open_commits(location)
    with pytest.raises(StopError, match="restore a backup with `edgewater restore`"):
        repair_lake(location, None, lake.clock, print, is_confirmed=True)


class TestInspector:
    @pytest.fixture
    def inspector(self, lake):
        append_readings(lake, "a")
        lake.close()
        return LakeInspector(lake.storage, lake.coordinator.read_state)

    def test_unmounted_disk_is_not_damage(self, lake, inspector, tmp_path):
        files = inspector.list_parquet_files()
        Path(lake.location).rename(tmp_path / "away")
        for path in (*files, "lake.json", "tables/readings/_delta_log"):
            with pytest.raises(RetryError, match="is its disk mounted"):
                inspector.find_damage([path])

    def test_file_that_was_replaced_meanwhile_is_not_damage(self, lake, inspector):
        files = inspector.list_parquet_files()
        Lake(lake).transact(lambda change: change.delete("readings", "value = 3"))
        for path in files:
            lake.storage.delete(path)
        assert inspector.find_damage(files) == {}

    @pytest.mark.parametrize(("failures", "problems"), [(1, []), (2, ["cannot be read from the disk"])])
    def test_read_error_is_damage_only_if_it_repeats(self, inspector, monkeypatch, failures, problems):
        errors = [OSError(errno.EIO, "Input/output error")] * failures
        open_file = pa.OSFile

        def open_or_fail(path):
            if errors:
                raise errors.pop()
            return open_file(path)

        monkeypatch.setattr(pa, "OSFile", open_or_fail)
        assert [*inspector.find_damage(inspector.list_parquet_files()).values()] == problems
