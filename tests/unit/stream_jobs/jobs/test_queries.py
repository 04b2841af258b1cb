"""Tests for a job's SQL views: how they are validated, stored and read."""

from pathlib import Path

import duckdb
import pytest

import lake
from edgewater.errors import RejectError, StopError
from edgewater.testing import JobKit
from lake.commits import open_commits
from lake.query.errors import UnknownTableError
from lake.query.syntax.determinism import VOLATILE_FUNCTIONS
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.loader import load_job
from stream_jobs.jobs.queries import JobQueryError, check_queries
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import HOURLY, build_job


def job(name: str = "machines", **queries: str) -> Job:
    """Build a job with these views."""
    made = Job(name)
    for table, query in queries.items():
        made.sql(table, query)
    return made


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """Create a lake with four readings of two names."""
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(4)})
    return tmp_path / "lake"


def keep(place: Path, *jobs: Job) -> None:
    """Store the jobs' views, as their workers do at startup."""
    for each in jobs:
        with open_commits(place) as opened:
            register_job(opened, each)


class TestReaders:
    def test_view_includes_later_rows_also_through_other_views(self, place: Path) -> None:
        sums = job(
            sums="SELECT name, sum(value) AS total FROM readings GROUP BY ALL",
            most="SELECT name FROM sums ORDER BY total DESC LIMIT 1",
        )
        keep(place, sums)
        with lake.open(place) as here:
            assert here.query("FROM sums ORDER BY name").dicts() == [
                {"name": "a", "total": 2.0}, {"name": "b", "total": 4.0}
            ]  # fmt: skip
            here.commit({"readings": readings(1, seq=2, values=[10.0])})
            assert here.query("SELECT total FROM sums WHERE name = 'a'").dicts() == [{"total": 12.0}]
            assert here.query("FROM most").dicts() == [{"name": "a"}]

    def test_changed_job_replaces_only_its_own_views(self, place: Path) -> None:
        keep(place, job(one="SELECT 1 AS n", two="SELECT 2 AS n"), job("others", three="SELECT 3 AS n"))
        keep(place, job(one="SELECT 10 AS n"))
        with lake.open(place) as here:
            assert here.query("SELECT one.n + three.n AS n FROM one, three").dicts() == [{"n": 13}]
            with pytest.raises(RejectError, match="no table two"):
                here.query("FROM two")
            before = here.snapshot().transaction
        keep(place, job(one="SELECT 10 AS n"))
        with lake.open(place) as here:
            assert here.snapshot().transaction == before, "an unchanged job writes nothing"

    def test_window_functions_work_in_views_and_in_ad_hoc_queries(self, place: Path) -> None:
        text = (
            "SELECT window_start, count(*) AS n FROM hop(readings, every := INTERVAL '2 s', length := INTERVAL '4 s')"
        )
        keep(place, job(windows=f"{text} GROUP BY ALL"))
        with lake.open(place) as here:
            counts = [row["n"] for row in here.query("SELECT n FROM windows ORDER BY window_start").dicts()]
            assert counts == [row["n"] for row in here.query(f"{text} GROUP BY ALL ORDER BY ALL").dicts()] == [2, 4, 2]
            runs = "FROM session(readings, gap := INTERVAL '1 s', key := name)"
            assert here.query(f"SELECT count(DISTINCT (name, window_start)) AS n {runs}").dicts() == [{"n": 4}]

    def test_view_over_a_missing_table_fails_only_when_it_is_read(self, place: Path) -> None:
        keep(place, job(located="SELECT * FROM readings JOIN machines USING (device)", all_="SELECT 1 AS n"))
        with lake.open(place) as here:
            assert here.query("FROM all_").dicts() == [{"n": 1}]
            message = r"located of job machines cannot be read: .*machines does not exist"
            with pytest.raises(UnknownTableError, match=message) as raised:
                here.query("FROM located")
            assert raised.value.table == "machines"

    def test_stored_view_has_no_more_privileges_than_a_query(self, place: Path) -> None:
        """Anyone who can write to the lake can store a view."""
        keep(place, job(wrong="SELECT 1 AS n"))
        with lake.open(place) as here:
            for text in ("SELECT * FROM read_text('/etc/hostname')", "SELECT 1; DROP VIEW readings"):
                with here.transaction() as change:
                    rows = here.query("SELECT * REPLACE (? AS query) FROM job_tables", [text]).arrow()
                    change.overwrite("job_tables", rows)
                with pytest.raises(RejectError, match="wrong of job machines"):
                    here.query("FROM wrong")

    def test_view_name_that_belongs_to_a_table_or_another_job_is_rejected(self, place: Path) -> None:
        keep(place, job(mine="SELECT 1 AS n"))
        with pytest.raises(StopError, match="mine is a query of job machines"):
            keep(place, job("others", mine="SELECT 2 AS n"))
        with lake.open(place) as here:
            here.commit({"own": readings(1)})
        with pytest.raises(StopError, match="has a table own with rows"):
            keep(place, job(own="SELECT 2 AS n"))


class TestWhatIsRefused:
    @pytest.mark.parametrize(
        ("query", "why"),
        [
            ("SELECT now() AS at FROM readings", r"now\(\) is not deterministic; use ts"),
            ("SELECT current_date AS day FROM readings", "current_date is not deterministic"),
            ("SELECT vale FROM readings", "did you mean value"),
            ("SELECT 1; SELECT 2", "one SELECT"),
            ("DELETE FROM readings", "one SELECT"),
            ("SELECT * FROM t", "t reads t, which is defined below it"),
            ("SELECT * FROM later", "t reads later, which is defined below it"),
        ],
    )
    def test_invalid_query_is_rejected_with_advice(self, query: str, why: str) -> None:
        with pytest.raises(JobQueryError, match=why):
            check_queries(job(t=query, later="SELECT 1 AS n"))

    def test_query_error_names_the_line_of_the_call(self, tmp_path: Path) -> None:
        file = tmp_path / "power.py"
        file.write_text(
            "from edgewater import Job\njob = Job('power')\n\njob.sql('sums', 'SELECT vale FROM readings')\n"
        )
        with pytest.raises(StopError, match=r"power\.py:4: sums: "):
            load_job(file)

    def test_built_in_or_duplicate_table_name_is_rejected(self) -> None:
        for name in ("readings", "wide", "job_tables"):
            with pytest.raises(RejectError, match="Edgewater's own"):
                job(**{name: "SELECT 1 AS n"})
        twice = job(one="SELECT 1 AS n")
        with pytest.raises(RejectError, match="two tables one"):
            twice.sql("one", "SELECT 2 AS n")


class TestStoredQueries:
    @pytest.mark.parametrize(
        "rows",
        [
            "FROM readings WHERE ts > ago(INTERVAL 1 DAY)",
            "FROM readings WHERE age(ts) < INTERVAL 1 DAY",
            "FROM readings WHERE ts.age() < INTERVAL 1 DAY",
            "FROM readings WHERE ts > current_localtimestamp()",
            "FROM readings WHERE current_query_id() > 0",
            "FROM readings USING SAMPLE 5 ROWS",
            "FROM readings TABLESAMPLE 5 PERCENT",
            "FROM (FROM readings) TABLESAMPLE 5 PERCENT",
        ],
    )
    @pytest.mark.parametrize("kind", ["stored", "final"])
    def test_nondeterministic_query_can_be_a_view_but_not_be_stored(self, rows: str, kind: str) -> None:
        with pytest.raises(JobQueryError, match="not deterministic"):
            check_queries(build_job(kind=kind, kept=rows))
        through_view = job(recent=rows)
        check_queries(through_view)
        through_view.sql("kept", "FROM recent", stored=True)
        with pytest.raises(JobQueryError, match=r"kept: .*not deterministic"):
            check_queries(through_view)

    def test_volatile_functions_are_those_of_duckdb(self) -> None:
        flagged = duckdb.sql("SELECT function_name FROM duckdb_functions() WHERE stability = 'VOLATILE'").fetchall()
        assert {name for (name,) in flagged} - VOLATILE_FUNCTIONS == {"error"}

    @pytest.mark.parametrize(
        "text",
        [
            "SELECT ts, age(ts, received_at) > INTERVAL 1 DAY AS o, if(value < 0, error('no'), 1) AS ok FROM readings",
            "SELECT device, sum(seq) AS total FROM main.readings GROUP BY ALL",
            "SELECT ts, lag(rpm) OVER (PARTITION BY device ORDER BY ts) AS before FROM wide",
            "SELECT window_start FROM session((FROM readings WHERE value > 5), gap := INTERVAL 1 HOUR, key := device)",
            "SELECT count(*) AS n FROM range(1000000000000) WHERE range % 7 = 0",
        ],
    )
    def test_deterministic_query_is_planned_without_running_it(self, text: str) -> None:
        assert check_queries(build_job(kept=text))["kept"].plan is not None

    def test_result_that_the_lake_cannot_store_is_refused(self) -> None:
        with pytest.raises(JobQueryError, match="which a lake does not store"):
            check_queries(build_job(kept="SELECT ts, [name] AS several FROM readings"))

    def test_stored_interval_is_refused_with_a_rewrite(self) -> None:
        with pytest.raises(JobQueryError, match=r"'delay' of table kept is an interval.* epoch\(\)"):
            check_queries(build_job(kept="SELECT ts, received_at - ts AS delay FROM readings"))

    def test_columns_of_an_earlier_stored_table_are_checked(self) -> None:
        with pytest.raises(JobQueryError, match="did you mean total"):
            check_queries(build_job(sums=HOURLY, more="SELECT start, totl FROM sums"))


def test_kit_queries_can_read_step_output_and_empty_declared_streams() -> None:
    made = Job("house", streams={"doors": {"open": "bool"}})

    @made.step(stream="readings", table="warm")
    def warm(rows: object) -> object:
        return rows

    made.sql("counts", "SELECT count(*) AS n FROM warm")
    made.sql("opened", "SELECT device FROM doors WHERE open")
    kit = JobKit(made)
    kit.feed("readings", [{"name": "t", "value": 1.0}, {"name": "t", "value": 2.0}])
    assert kit.tables["counts"].to_pylist() == [{"n": 2}]
    assert kit.tables["opened"].num_rows == 0
