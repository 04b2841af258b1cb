"""Stored queries with edited filters, a time zone for each site, or the view `devices`, with and without retention."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from edgewater.errors import StopError
from lake.derived.planner import _build_plan, _plan_node
from lake.devices.registry import update_registry
from lake.refresh.replacement import commit_replacements
from lake.snapshots.progress import Progress
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.table_status import describe_tables
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import FIRST
from tests.support.data.registered_jobs import build_job, query
from tests.support.data.retention_harness import DAY, RetentionHarness


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RetentionHarness]:
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    harness = RetentionHarness(tmp_path)
    with harness.lake:
        yield harness


def read_progress(harness: RetentionHarness) -> Progress:
    progress = harness.lake.snapshot().progress.read_progress("t")
    assert progress is not None
    return progress


def describe_refresh(harness: RetentionHarness) -> str:
    (table,) = describe_tables(harness.lake.snapshot())
    return table.status.refresh


class TestEditedNeighbors:
    """The cutoff is at day 68.5, and the horizon at day 70."""

    LAG = "SELECT ts, value, lag(value) OVER (PARTITION BY device ORDER BY ts) AS prior FROM readings WHERE value > 4"
    PRIOR = "SELECT prior FROM t ORDER BY ts"

    @pytest.fixture(params=["this release", "an earlier release"])
    def frozen(self, harness: RetentionHarness, request: pytest.FixtureRequest) -> RetentionHarness:
        for day, value in [(1, 5), (68.6, 6), (68.7, 7), (68.8, 2), (99, 8)]:
            harness.send(day * DAY, value=value)
        harness.run(build_job(t=self.LAG))
        harness.expire()
        assert (harness.count("readings"), harness.column(self.PRIOR)) == (4, [None, 5, 6, 7])
        if request.param == "an earlier release":
            stored = replace(read_progress(harness), windows="", carry="")
            commit_replacements(harness.lake, {}, [harness.lake.snapshot().progress.update_progress("t", stored)])
        return harness

    @pytest.mark.parametrize(
        ("old", "new", "prior"),
        [("> 4", "> 1", 2), ("lag(value)", "lag(value, 2)", 6), *as_extended(("> 4", "> 4 AND value <> 7", 6))],
    )
    def test_first_result_after_the_horizon_gets_its_true_neighbor(
        self, frozen: RetentionHarness, old: str, new: str, prior: int
    ) -> None:
        job = build_job(t=self.LAG.replace(old, new))
        register_job(frozen.lake, job)
        assert frozen.column(self.PRIOR) == [None, 5, 6, 7], "the carried rows do not fit the new query yet"
        frozen.run(job)
        assert frozen.column(self.PRIOR) == [None, 5, 6, prior]
        assert "a series with too few rows from 2026-03-10 12:00:00Z" in frozen.list_remarks()

    LAG_OVER_LIMIT = LAG.replace("WHERE value > 4", "JOIN limits USING (device) WHERE value > low")

    @pytest.fixture
    def lowered(self, harness: RetentionHarness) -> RetentionHarness:
        """Provide a frozen table whose lookup table has just been edited, so that it accepts the value 2."""
        harness.load("limits", device=["a"], low=[4])
        for day, value in [(1, 5), (68.6, 6), (68.7, 7), (68.8, 2), (99, 8)]:
            harness.send(day * DAY, value=value)
        harness.run(build_job(t=self.LAG_OVER_LIMIT))
        harness.expire()
        assert (harness.count("readings"), harness.column(self.PRIOR)) == (4, [None, 5, 6, 7])
        harness.load("limits", device=["a"], low=[1])
        return harness

    @pytest.mark.parametrize("added", ["", "value AS own, "], ids=["same query", "with an added column"])
    def test_edited_lookup_table_that_filters_the_rows_also_changes_the_neighbor(
        self, lowered: RetentionHarness, added: str
    ) -> None:
        lowered.run(build_job(t=self.LAG_OVER_LIMIT.replace("SELECT ", f"SELECT {added}", 1)))
        assert lowered.column(self.PRIOR) == [None, 5, 6, 2]

    def test_queries_see_the_last_refresh_until_the_neighbors_follow_a_lookup_table(
        self, lowered: RetentionHarness
    ) -> None:
        def describe() -> list[str]:
            return [table.status.queries_see for table in describe_tables(lowered.lake.snapshot())]

        lowered.send(100 * DAY - 1, value=9)
        assert (describe(), lowered.column(self.PRIOR)) == (["the last refresh"], [None, 5, 6, 7])
        lowered.run(build_job(t=self.LAG_OVER_LIMIT))
        assert (describe(), lowered.column(self.PRIOR)) == (["current rows"], [None, 5, 6, 2, 8])

    def test_added_frame_is_refused_because_its_rows_are_gone(self, frozen: RetentionHarness) -> None:
        frame = "avg(value) OVER (ORDER BY ts RANGE INTERVAL 5 DAY PRECEDING) AS mean FROM"
        with pytest.raises(StopError, match="other windows"):
            register_job(frozen.lake, build_job(t=self.LAG.replace("FROM", f", {frame}")))


class TestZones:
    DAYS = """SELECT device, time_bucket(INTERVAL 1 DAY, ts, zone) AS start, count(*) AS n
        FROM readings LEFT JOIN sites USING (device) GROUP BY ALL"""

    def test_days_have_23_hours_when_the_clocks_of_their_site_change(self, harness: RetentionHarness) -> None:
        harness.load("sites", device=["a", "b"], zone=["Europe/Berlin", "America/New_York"])
        for device in "ab":
            harness.send(*(60 * hour for hour in range(60 * 24, 95 * 24)), device=device)
        expected = query(harness.lake, self.DAYS)
        for days in (0, 9, 9, 9):
            harness.expire(days)
            harness.run(build_job(t=self.DAYS))
        harness.expire()
        assert (query(harness.lake, "FROM t"), harness.list_remarks()) == (expected, "")
        short_days = "SELECT device, day(start) FROM t WHERE n = 23 AND day(start) > 2"
        assert query(harness.lake, short_days) == [("a", 28), ("b", 8)]
        assert harness.count("readings") == 0

    def test_row_without_a_zone_stops_a_table_with_retention_until_it_has_one(self, harness: RetentionHarness) -> None:
        harness.load("sites", device=["a"], zone=["Europe/Berlin"])
        harness.send_days(99)
        harness.run(build_job(t=self.DAYS))
        harness.send(98 * DAY, device="b")
        assert harness.column("SELECT device FROM t") == ["a"]
        harness.run(build_job(t=self.DAYS))
        assert "time zone is NULL" in harness.list_remarks()
        harness.load("sites", device=["a", "b"], zone=["Europe/Berlin", "Asia/Kolkata"])
        harness.run(build_job(t=self.DAYS))
        assert (query(harness.lake, "FROM t"), harness.list_remarks()) == (query(harness.lake, self.DAYS), "")

    def test_row_without_a_zone_does_no_harm_if_the_query_drops_it(self, harness: RetentionHarness) -> None:
        harness.load("sites", device=["a", "b"], zone=["Europe/Berlin", None])
        for device in "abc":
            harness.send(99 * DAY, device=device)
        harness.run(build_job(t=self.DAYS.replace("GROUP BY", "WHERE zone <> '' OR value < 0 GROUP BY")))
        assert (query(harness.lake, "SELECT device FROM t"), harness.list_remarks()) == ([("a",)], "")

    def test_rows_without_a_zone_get_a_full_refresh_without_retention(self, harness: RetentionHarness) -> None:
        ages, harness.ages = harness.ages, {}
        harness.load("sites", device=["a"], zone=["Europe/Berlin"])
        for day in (1, 99):
            harness.send(day * DAY, device="b")
            harness.run(build_job(t=self.DAYS))
        assert (query(harness.lake, "FROM t"), harness.list_remarks()) == ([("b", None, 2)], "")
        assert describe_refresh(harness).startswith("FULL REFRESH: a row has had no time zone")
        harness.ages = ages
        harness.expire()
        assert "coalesce(zone, 'UTC')" in harness.list_remarks()
        harness.run(build_job(t=self.DAYS.replace("zone", "coalesce(zone, 'UTC')")))
        assert query(harness.lake, "FROM t") == [("b", FIRST + timedelta(days=day), 1) for day in (1, 99)]


class TestDevices:
    SITES = "SELECT site, ts::DATE AS day, count(*) AS n FROM {rows} JOIN devices USING (device) GROUP BY ALL"

    @pytest.mark.parametrize("rows", ["readings", *as_extended("wide", "(SELECT device, ts FROM device_readings)")])
    def test_new_device_does_not_invalidate_other_results(self, harness: RetentionHarness, rows: str) -> None:
        job = build_job(t=self.SITES.format(rows=rows))
        harness.send_days(98)
        harness.run(job)
        definition = read_progress(harness).definition
        harness.send(99 * DAY, device="b")
        harness.run(job)
        assert read_progress(harness).definition == definition
        assert query(harness.lake, "SELECT n FROM t") == [(1,), (1,)]

    def test_site_of_a_gateway_changes_the_results_of_its_children(self, harness: RetentionHarness) -> None:
        job = build_job(t="SELECT device, site, ts::DATE AS day, count(*) AS n FROM device_readings GROUP BY ALL")
        for device in ("gw", "gw~m1"):
            harness.send(99 * DAY, device=device)
        for day, site in enumerate(("north", "south")):
            update_registry(harness.lake, {"gw": {"site": site}}, FIRST + timedelta(days=day))
            harness.run(job)
            assert query(harness.lake, "SELECT site FROM t") == [(site,), (site,)]

    @pytest.mark.parametrize(
        "sql",
        [
            SITES.format(rows="doors"),
            "SELECT ts, device FROM doors, devices d(other) WHERE other > 'a'",
            "SELECT ts, n FROM readings JOIN devices USING (device), (SELECT count(*) AS n FROM devices)",
        ],
    )
    @pytest.mark.parametrize("doors", ["bcd", *as_extended("ab")])
    def test_first_reading_of_a_device_changes_the_results_that_depend_on_it(
        self, harness: RetentionHarness, sql: str, doors: str
    ) -> None:
        harness.load("doors", device=[*doors], ts=[FIRST + timedelta(days=90)] * len(doors))
        harness.send_days(98)
        harness.run(build_job(t=sql))
        before = query(harness.lake, "FROM t")
        harness.send(99 * DAY, device="b")
        harness.run(build_job(t=sql))
        assert before != query(harness.lake, "FROM t") == query(harness.lake, sql)


def test_table_that_an_earlier_release_has_paused_continues_with_its_old_results(harness: RetentionHarness) -> None:
    job = build_job(t="SELECT device, ts::DATE, count(*) AS n FROM readings GROUP BY ALL")
    ages = harness.ages
    harness.ages = {}
    harness.send_days(1, 98)
    _build_plan.cache_clear()
    with patch("lake.derived.planner._plan_with_extended_rules", _plan_node):
        harness.run(job)
        harness.ages = ages
        for days in (0, 9, 1):
            harness.expire(days)
        assert (harness.count("readings"), "paused" in harness.list_remarks()) == (1, True)
    _build_plan.cache_clear()
    harness.send_days(98.5)
    harness.run(job)
    assert harness.column("SELECT n FROM t ORDER BY n") == [1, 2]
    assert describe_refresh(harness).startswith("incremental")


def test_hash_that_the_refusal_of_random_recommends_can_be_stored(harness: RetentionHarness) -> None:
    harness.send_days(*range(80, 99))
    with pytest.raises(StopError) as refusal:
        harness.run(build_job(t="SELECT ts, random() AS x FROM readings"))
    expressions = "hash(device, ts) >> 1", "hash(device, ts) / 2 ** 64"
    assert all(expression in str(refusal.value) for expression in expressions), refusal.value
    harness.run(build_job(t="SELECT ts, hash(device, ts) AS id FROM readings"))
    assert "write hash(...) >> 1" in harness.list_remarks()
    harness.run(build_job(t=f"SELECT ts, {expressions[0]} AS id, {expressions[1]} AS share FROM readings"))
    assert query(harness.lake, "SELECT count(DISTINCT id), min(share) >= 0 AND max(share) <= 1 FROM t") == [(19, True)]
