"""Test that a release's project and its records of damage and time remain. See `write_project_sample.py`."""

from datetime import timedelta
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from edgewater_server.brokers.log_server.retention_clock import RetentionClock
from lake.commits import open_commits
from lake.damage.reports import read_reports
from lake.tables.file_checksums import WRONG_CHECKSUM
from tests.compatibility.releases.add_release import DAY_AFTER_JUMP, FIRST_DAY
from tests.compatibility.releases.release_commands import query, wait_for_rows
from tests.compatibility.releases.samples import list_stack_cases, releases_with, running_up, unpacked
from tests.compatibility.releases.write_project_sample import AIR_QUALITY, UP, list_expected_rows

LOSSES = "SELECT table_name, row_count, problem FROM edgewater_losses ORDER BY repaired_at"
SKIPPED = "SELECT device, reason FROM skipped"
HOUR_US = 3_600_000_000


@pytest.fixture(params=releases_with("project.tar.xz"), ids=lambda release: release.name, autouse=True)
def in_sample(request, tmp_path, monkeypatch):
    monkeypatch.chdir(unpacked(request.param, "project", tmp_path))


@pytest.mark.parametrize("in_sample", list_stack_cases("project.tar.xz"), indirect=True)
def test_project_continues_on_the_repaired_log_with_its_device_name_and_sibling_column():
    assert query(AIR_QUALITY) == list_expected_rows(1, 3)
    assert query(SKIPPED) == [["hall", "damaged"]]

    with running_up(*UP):
        wait_for_rows(AIR_QUALITY, list_expected_rows(1, 3, 4))
    assert query(AIR_QUALITY) == list_expected_rows(1, 3, 4)
    assert query(SKIPPED) == [["hall", "damaged"]]


def test_repair_finds_only_the_reported_file_by_its_checksum_and_keeps_the_earlier_loss():
    with open_commits(Path("edgewater-data/lake")) as commits:
        ((path, problem),) = read_reports(commits.storage, {}).items()
    assert path.startswith("tables/orders/")
    assert problem == WRONG_CHECKSUM

    assert main(["repair", "--yes"]) == 0
    assert query(LOSSES) == [["notes", 1, WRONG_CHECKSUM], ["orders", 1, WRONG_CHECKSUM]]
    assert query("SELECT text FROM notes") == [["kept"]]
    assert main(["lake", "doctor", "--deep"]) == 0


def test_lake_and_log_still_leave_out_the_time_that_the_clock_jumped():
    first_day_us = pytest.approx(datetime_to_us(FIRST_DAY), abs=HOUR_US)
    now_us = datetime_to_us(DAY_AFTER_JUMP + timedelta(minutes=30))

    with open_commits(Path("edgewater-data/lake")) as commits:
        assert commits.coordinator.assess_clock(now_us).trusted_us == first_day_us
    assert RetentionClock(Path("edgewater-data/log"), ManualClock(now_us)).read_trusted_ms() * 1000 == first_day_us
