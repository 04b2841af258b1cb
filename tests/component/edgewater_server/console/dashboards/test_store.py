"""Dashboards in the lake: concurrent edits, maintenance, backups and object stores."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

import lake
from edgewater.errors import LimitError
from edgewater_server.console.dashboards import store
from edgewater_server.console.dashboards.document import Dashboard
from edgewater_server.console.dashboards.errors import StaleRevisionError, UnknownDashboardError
from edgewater_server.console.dashboards.store import (
    DashboardCache,
    StoredDashboard,
    create_dashboard,
    delete_dashboard,
    replace_dashboard,
)
from lake.commits import Commits, open_commits
from tests.support.data.backups import make_stack, run_command

NOW = datetime(2026, 1, 1, tzinfo=UTC)
BOILERS, PUMPS = Dashboard(1, "Boilers"), Dashboard(1, "Pumps")


@pytest.fixture(params=["disk", "s3"])
def commits(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Commits]:
    location = str(tmp_path / "lake")
    if request.param == "s3":
        moto = request.getfixturevalue("moto")
        for name, value in moto.environment().items():
            monkeypatch.setenv(name, value)
        bucket = f"dashboards-{os.urandom(4).hex()}"
        moto.make_bucket(bucket)
        location = f"s3://{bucket}/lake"
    with open_commits(location, create=True) as opened:
        yield opened


def read_all(commits: Commits) -> set[StoredDashboard]:
    snapshot = commits.snapshot()
    dashboards = DashboardCache().read(snapshot)
    assert snapshot.rows(store.DASHBOARDS) == len(dashboards)
    return set(dashboards.values())


@pytest.mark.parametrize("rival", ["replaces it", "deletes it", "replaces another"])
def test_change_that_is_overtaken_after_its_check_never_undoes_the_other(
    commits: Commits, rival: str, monkeypatch
) -> None:
    first, second = (create_dashboard(commits, BOILERS, "anna", NOW) for _ in range(2))
    check_revision, expected = store._check_revision, {first, second}

    def check_and_overtake(*arguments):
        stored = check_revision(*arguments)
        monkeypatch.setattr(store, "_check_revision", check_revision)
        target = second if rival == "replaces another" else first
        expected.remove(target)
        if rival == "deletes it":
            delete_dashboard(commits, target.id, 1)
        else:
            expected.add(replace_dashboard(commits, target.id, 1, BOILERS, "ben", NOW))
        return stored

    monkeypatch.setattr(store, "_check_revision", check_and_overtake)
    if rival == "replaces another":
        replaced = replace_dashboard(commits, first.id, 1, PUMPS, "anna", NOW)
        expected = expected - {first} | {replaced}
    else:
        with pytest.raises(StaleRevisionError if rival == "replaces it" else UnknownDashboardError):
            replace_dashboard(commits, first.id, 1, PUMPS, "anna", NOW)
    assert read_all(commits) == expected


def test_repeated_saves_store_one_dashboard_even_at_the_same_time(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(store, "DASHBOARDS_MAX", 1)
    with open_commits(tmp_path, create=True) as commits, ThreadPoolExecutor(4) as threads:
        created = set(threads.map(lambda _: create_dashboard(commits, BOILERS, "anna", NOW, "a"), range(4)))
        assert [(row.id, row.revision) for row in created] == [("a", 1)]
        assert read_all(commits) == created

        changed = create_dashboard(commits, PUMPS, "anna", NOW, "a")
        assert (changed.name, changed.revision) == ("Pumps", 2)
        replaced = replace_dashboard(commits, "a", 2, BOILERS, "anna", NOW)
        assert replace_dashboard(commits, "a", 2, BOILERS, "anna", NOW.replace(hour=1)) == replaced
        assert read_all(commits) == {replaced}


def test_new_id_never_replaces_the_work_of_another_user_or_a_later_edit(tmp_path: Path) -> None:
    with open_commits(tmp_path, create=True) as commits:
        create_dashboard(commits, BOILERS, "anna", NOW, "a")
        with pytest.raises(StaleRevisionError, match="anna has saved"):
            create_dashboard(commits, PUMPS, "ben", NOW, "a")

        edited = replace_dashboard(commits, "a", 1, PUMPS, "anna", NOW)
        with pytest.raises(StaleRevisionError):
            create_dashboard(commits, BOILERS, "anna", NOW, "a")
        assert read_all(commits) == {edited}


def test_dashboards_are_limited_in_number_and_survive_compaction_and_retention(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(store, "DASHBOARDS_MAX", 20)
    with open_commits(tmp_path, create=True) as commits:
        with pytest.raises(UnknownDashboardError):
            delete_dashboard(commits, "a", 1)
        first, *others = (create_dashboard(commits, BOILERS, "anna", NOW) for _ in range(20))
        with pytest.raises(LimitError, match="delete one first"):
            create_dashboard(commits, BOILERS, "anna", NOW)
    with lake.open(tmp_path) as opened:
        opened.maintain({store.DASHBOARDS: 3600})
        assert len(opened.snapshot().files(store.DASHBOARDS)) == 1
    with open_commits(tmp_path) as commits:
        replaced = replace_dashboard(commits, first.id, 1, PUMPS, "ben", NOW)
        assert read_all(commits) == {replaced, *others}


def test_restored_backup_has_the_dashboards(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with open_commits(make_stack(tmp_path / "old") / "lake") as commits:
        stored = create_dashboard(commits, BOILERS, "anna", NOW)
    backup = run_command(capsys, "backup", tmp_path / "copies", "--dir", tmp_path / "old").out.partition(": ")[0]
    run_command(capsys, "restore", backup, "--dir", tmp_path / "new")
    with open_commits(tmp_path / "new" / "lake") as commits:
        assert read_all(commits) == {stored}
        assert replace_dashboard(commits, stored.id, 1, PUMPS, "ben", NOW).revision == 2
