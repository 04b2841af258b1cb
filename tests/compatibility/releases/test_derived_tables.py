"""Test that a release's frozen results and dashboards remain. `write_derived_sample.py` describes the sample."""

import re

import httpx2
import pytest

import edgewater
from lake.commits import open_commits
from lake.derived.merging import plan_stored_table
from lake.maintenance.clock_watch import confirm_clock
from stream_jobs.jobs.final_definitions import plan_final_table
from tests.compatibility.releases.samples import list_stack_cases, releases_with, rows_of, unpacked, wait_for_rows
from tests.compatibility.releases.test_plant import running
from tests.compatibility.releases.write_derived_sample import DASHBOARD, RESULTS, append_readings
from tests.support.wait import DEADLINE_S, until

DAYS_LEFT = {
    "ce631682": 36,
    "7dff7b80": 29,
    "a9dbad88": 29,
    "f47f83a9": 29,
    "1c86a67c": 29,
    "51d716c7": 29,
    "cf45a514": 29,
    "fa8fc09e": 29,
    "12f93add": 29,
}
"""The days of readings that each release's retention had left when the sample was taken."""
ONE_DAY_MORE = [(101, 101), (101, 25.25), (101, 100), (101, 2020), (202, 2020)]


@pytest.fixture(params=releases_with("derived.tar.xz"), ids=lambda release: release.name)
def release(request):
    return request.param


@pytest.fixture
def folder(release, tmp_path):
    return unpacked(release, "derived", tmp_path)


def test_frozen_results_are_read_although_their_readings_are_gone(release, folder):
    days = DAYS_LEFT[release.name]
    with edgewater.open(folder / "data") as lake:
        assert rows_of(lake, "SELECT count(*) FROM readings") == [(2 * days,)]
        assert rows_of(lake, "SELECT count(*), max(temp) FROM warm") == [(days, 20)]
        for sql, row in RESULTS.items():
            assert rows_of(lake, sql) == [tuple(row)], sql


@pytest.mark.parametrize(
    ("sample", "kind"),
    [
        pytest.param(release, kind, id=f"{release.name}-{kind}")
        for kind in ("derived", "plant", "customers", "meters", "unattended", "controls")
        for release in releases_with(f"{kind}.tar.xz")
        if release.name != "b4a9e3b"  # It stored no fingerprints.
    ],
)
def test_no_table_of_a_release_is_computed_again_unless_its_macro_was_corrected(sample, kind, tmp_path):
    """The engine recomputes a table whose plan has another fingerprint than its progress."""
    (catalog,) = unpacked(sample, kind, tmp_path).glob("**/lake/tables/job_catalog")
    stored, planned = {}, {}
    with open_commits(catalog.parent.parent) as commits:
        snapshot = commits.snapshot()
        for entry in snapshot.catalog:
            progress = snapshot.progress.read_progress(entry.name)
            if entry.kind == "stored":
                planned[entry.name] = plan_stored_table(snapshot, entry, progress).fingerprint
                stored[entry.name] = progress.definition
            elif entry.kind == "final":
                planned[entry.name] = plan_final_table(snapshot, entry).plan.fingerprint
                stored[entry.name] = progress.definition

    # Up to 12f93add, `counter_increase` could bill a meter's whole total after its clock was corrected.
    corrected = {"costs"} if kind == "meters" else set()
    assert stored
    assert {name for name in stored if planned[name] != stored[name]} == corrected


@pytest.mark.parametrize("release", list_stack_cases("derived.tar.xz"), indirect=True)
def test_jobs_read_waiting_rows_before_retention_deletes_them_and_keep_frozen_results(folder):
    """All readings of the sample have passed the retention age by now, including the one that no job has read."""
    with open_commits(folder / "data" / "lake") as commits:
        confirm_clock(commits)  # The time since the sample was taken looks like a jump.
    with edgewater.open(folder / "data") as lake:
        append_readings(lake, range(1))
        with running(folder, "up", "energy.py", "--config", "edgewater.toml", "--mqtt-port", "0", "--http-port", "0"):
            for sql, row in zip(RESULTS, ONE_DAY_MORE, strict=True):
                wait_for_rows(lake, sql, [row])
            wait_for_rows(lake, "SELECT count(*) FROM readings", [(0,)])
        assert [rows_of(lake, sql)[0] for sql in RESULTS] == ONE_DAY_MORE


@pytest.mark.parametrize("release", list_stack_cases("derived.tar.xz"), indirect=True)
def test_dashboard_opens_with_its_panels_and_can_be_saved_again(folder):
    with running(folder, "console", "--port", "0") as console:
        url = until(lambda: re.search(r"http://127\.0\.0\.1:\d+", console.tail()), what="the console's address")[0]
        with httpx2.Client(base_url=url, timeout=DEADLINE_S, trust_env=False) as client:
            (listed,) = client.get("/api/dashboards").json()["dashboards"]
            answer = client.get("/api/dashboard-data", params={"id": listed["id"]}).json()
            for written, read in zip(DASHBOARD["panels"], answer["dashboard"]["panels"], strict=True):
                assert written.items() <= read.items()
            assert [panel.get("error") for panel in answer["panels"]] == [None] * 4
            assert [float(value) for (value,) in answer["panels"][2]["rows"]] == [100]
            change = {key: answer[key] for key in ("id", "revision", "dashboard")}
            assert client.post("/api/do/save-dashboard", json=change).status_code == 200
