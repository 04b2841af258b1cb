"""Tests for the rules by which a job's tables are registered."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater.errors import FencedError, RejectError, StopError
from lake.commits import Commits, open_commits
from lake.derived.retention_waits import limit_cutoff
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.snapshots.progress import Progress
from lake.transaction_log.regions import BEFORE_ALL
from stream_jobs.engine.registration import plan_registration, register_job
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.jobs.final_definitions import plan_final_table
from stream_jobs.jobs.job import Job
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.registered_jobs import HOURLY, add_step, build_job, list_kinds, query, refresh

DAY_S = 86_400
DAY_US = DAY_S * 1_000_000
RETENTION = {"readings": 8 * DAY_S}

DEFINITIONS: dict[str, Callable[[str], Job]] = {
    "view": lambda name: build_job(name, "view", sums=HOURLY),
    "stored": lambda name: build_job(name, "stored", sums=HOURLY),
    "final": lambda name: build_job(name, "final", sums=HOURLY),
    "keyed": lambda name: add_step(Job(name), "sums", keyed=True),
    "batch": lambda name: add_step(Job(name), "sums"),
}


@pytest.fixture
def lake(tmp_path: Path) -> Iterator[Commits]:
    with open_commits(tmp_path, create=True) as commits:
        commits.write({"readings": readings(4)})
        yield commits


class TestOwnership:
    @pytest.mark.parametrize("kind", DEFINITIONS)
    def test_unchanged_job_commits_nothing(self, lake: Commits, kind: str) -> None:
        assert register_job(lake, DEFINITIONS[kind]("plant")) == "plant"
        before = lake.progress().transaction
        register_job(lake, DEFINITIONS[kind]("plant"))
        assert lake.progress().transaction == before
        assert ("sums", "plant", kind) in list_kinds(lake)

    @pytest.mark.parametrize("first", DEFINITIONS)
    def test_second_claim_is_refused_with_the_remedy(self, lake: Commits, first: str) -> None:
        register_job(lake, DEFINITIONS[first]("old"))
        before = list_kinds(lake)
        for second in [kind for kind in DEFINITIONS if {kind, first} != {"batch"}]:
            with pytest.raises(StopError, match=r"sums is .* of job old; .*`edgewater jobs rename old new`"):
                register_job(lake, DEFINITIONS[second]("new"))
        assert list_kinds(lake) == before

    def test_batch_steps_share_a_table_with_a_warning(self, lake: Commits, caplog: pytest.LogCaptureFixture) -> None:
        register_job(lake, add_step(DEFINITIONS["batch"]("old"), "sums", "doors"))
        assert not caplog.messages
        register_job(lake, DEFINITIONS["batch"]("new"))
        assert list_kinds(lake) == [("sums", "new", "batch"), ("sums", "old", "batch")]
        assert "`edgewater jobs rename old new`" in caplog.text

    def test_new_batch_job_on_a_table_with_rows_is_warned(
        self, lake: Commits, caplog: pytest.LogCaptureFixture
    ) -> None:
        lake.write({"sums": pa.table({"n": [1]})})
        register_job(lake, DEFINITIONS["batch"]("new"))
        assert "table sums has rows already" in caplog.text

    @pytest.mark.parametrize("keyed", [True, False])
    @pytest.mark.parametrize("first", ["keyed", *as_extended("stored")])
    def test_second_writer_within_a_job_is_refused(self, lake: Commits, first: str, keyed: bool) -> None:
        with pytest.raises(StopError, match="table sums is both"):
            register_job(lake, add_step(DEFINITIONS[first]("plant"), "sums", keyed=keyed))

    @pytest.mark.parametrize("kind", ["view", "stored", "keyed", *as_extended("final")])
    def test_table_with_other_rows_is_refused(self, lake: Commits, kind: str) -> None:
        lake.write({"sums": pa.table({"n": [1]})})
        with pytest.raises(StopError, match=r"has a table sums with rows of its own.*`edgewater lake drop sums`"):
            register_job(lake, DEFINITIONS[kind]("plant"))

    def test_name_of_the_catalog_is_reserved(self, lake: Commits) -> None:
        with pytest.raises((StopError, RejectError), match="job_catalog is"):
            register_job(lake, build_job(job_catalog=HOURLY))

    @pytest.mark.parametrize("is_first", [True, False])
    def test_concurrent_claims_have_one_winner(self, lake: Commits, tmp_path: Path, is_first: bool) -> None:
        if not is_first:
            register_job(lake, build_job("earlier", other=HOURLY))

        def plan_and_be_overtaken(change: CatalogChange) -> None:
            plan_registration(change, DEFINITIONS["stored"]("slow"), {})
            lake.close()
            with open_commits(tmp_path) as rival:
                register_job(rival, DEFINITIONS["stored"]("fast"))

        with pytest.raises(StopError, match="of job fast"):
            change_catalog(lake, plan_and_be_overtaken)
        assert [job for table, job, _ in list_kinds(lake) if table == "sums"] == ["fast"]


class TestInputs:
    def test_cycle_through_a_view_and_another_job_is_refused(self, lake: Commits) -> None:
        register_job(lake, build_job("one", a="FROM b"))
        register_job(lake, build_job("two", "view", b="FROM c"))
        with pytest.raises(StopError, match="c reads a reads b reads c; break this cycle"):
            register_job(lake, add_step(Job("three"), "c", "a", keyed=True))

    def test_batch_step_on_the_table_of_a_job_is_refused_in_either_order(self, lake: Commits) -> None:
        register_job(lake, build_job("one", sums=HOURLY))
        with pytest.raises(StopError, match="sums is a stored query of job one, and a step without key="):
            register_job(lake, add_step(Job("two"), "copies", "sums"))
        register_job(lake, add_step(Job("two"), "copies", "later"))
        with pytest.raises(StopError, match="a step of job two reads the stream later"):
            register_job(lake, build_job("three", later=HOURLY))

    def test_missing_table_or_reading_is_waited_for(self, lake: Commits) -> None:
        register_job(lake, build_job(sites="FROM readings JOIN machines USING (device)", w="SELECT ts, rpm FROM wide"))
        assert describe_tables(lake.snapshot())[0].status.waiting_for == ("machines",)

    @pytest.mark.parametrize(
        ("text", "reason"),
        [("SELECT sight FROM machines", "no column sight"), ("SELECT ts, nosuch(a) FROM wide", "no function nosuch")],
    )
    def test_query_that_does_not_bind_is_refused(self, lake: Commits, text: str, reason: str) -> None:
        lake.write({"machines": pa.table({"site": ["north"]})})
        with pytest.raises(StopError, match=reason):
            register_job(lake, build_job(sites=text))

    def test_nondeterministic_view_of_another_job_is_refused_in_either_order(self, lake: Commits) -> None:
        recent = "FROM readings WHERE ts > ago(INTERVAL '1 hour')"
        register_job(lake, build_job("views", "view", recent=recent, plain="FROM readings"))
        with pytest.raises(StopError, match=r"ago\(\) is not deterministic"):
            register_job(lake, build_job(kept="FROM recent"))
        register_job(lake, build_job(kept="FROM plain"))
        with pytest.raises(StopError, match="table kept of job plant stores one of its views"):
            register_job(lake, build_job("views", "view", plain=recent))

    def test_window_longer_than_retention_is_refused_only_when_it_is_new(self, lake: Commits) -> None:
        monthly = build_job(sums=HOURLY.replace("1 hour", "30 days"))
        with pytest.raises(StopError, match="longer than three quarters of that; store a rollup"):
            register_job(lake, monthly, RETENTION)
        register_job(lake, monthly)
        register_job(lake, monthly, RETENTION)

    def test_final_window_longer_than_retention_is_refused(self, lake: Commits) -> None:
        with pytest.raises(StopError, match="sums cannot be final: retention deletes"):
            register_job(lake, build_job(kind="final", sums=HOURLY.replace("1 hour", "30 days")), RETENTION)

    def test_keyed_step_on_a_view_without_times_is_refused(self, lake: Commits) -> None:
        job = build_job(kind="view", highest="SELECT device, max(value) AS value FROM readings GROUP BY ALL")
        with pytest.raises(StopError, match="reads highest, whose rows cannot be followed in the order of time"):
            register_job(lake, add_step(job, "records", "highest", keyed=True))

    def test_long_window_over_a_rollup_of_the_same_job_is_accepted(self, lake: Commits) -> None:
        monthly = "SELECT time_bucket(INTERVAL '30 days', start) AS month, sum(total) AS total FROM sums GROUP BY ALL"
        register_job(lake, build_job(sums=HOURLY, months=monthly), RETENTION)
        refresh(lake)
        assert query(lake, "SELECT total FROM months") == [(6.0,)]


class TestEdits:
    def freeze(self, lake: Commits) -> None:
        register_job(lake, build_job(sums=HOURLY), RETENTION)
        refresh(lake, START_US + 9 * DAY_US, RETENTION)

    def test_removed_table_keeps_its_rows_and_releases_retention(self, lake: Commits) -> None:
        register_job(lake, build_job(sums=HOURLY))
        refresh(lake)
        assert limit_cutoff(lake.snapshot(), "readings", DAY_S, START_US).cutoff < START_US - DAY_US
        stale = lake.snapshot().progress
        register_job(lake, build_job(kind="view", other="SELECT 1"))
        assert list_kinds(lake) == [("other", "plant", "view")]
        assert query(lake, "SELECT total FROM sums") == [(6.0,)]
        assert limit_cutoff(lake.snapshot(), "readings", DAY_S, START_US).cutoff == START_US - DAY_US
        with pytest.raises(FencedError):
            lake.write({}, [stale.update_progress("sums", Progress())])

    def test_only_the_same_job_takes_a_table_up_again_with_its_horizon(self, lake: Commits) -> None:
        self.freeze(lake)
        progress = lake.snapshot().progress.read_progress("sums")
        register_job(lake, build_job(kind="view", other="SELECT 1"))
        with pytest.raises(StopError, match="rows of its own"):
            register_job(lake, build_job("stranger", sums=HOURLY))
        register_job(lake, build_job(sums=HOURLY), RETENTION)
        assert lake.snapshot().progress.read_progress("sums") == progress

    def test_changed_query_fences_the_engine(self, lake: Commits) -> None:
        register_job(lake, build_job(sums=HOURLY))
        stale = lake.snapshot().progress
        register_job(lake, build_job(sums=HOURLY.replace("sum(", "max(")))
        with pytest.raises(FencedError):
            lake.write({}, [stale.update_progress("sums", Progress())])

    def test_changed_grace_period_applies_from_the_horizon_also_after_a_release(self, lake: Commits) -> None:
        register_job(lake, DEFINITIONS["final"]("plant"))
        lake.write(
            {}, [lake.snapshot().progress.update_progress("sums", Progress(horizon=START_US, shape=self.shape(lake)))]
        )
        register_job(lake, build_job(kind="view", other="SELECT 1"))
        job = Job("plant")
        job.sql("sums", HOURLY, final="1 min")
        register_job(lake, job)
        final, late = lake.snapshot().catalog
        assert final.options == {"final": [[BEFORE_ALL, 600], [START_US, 60]]}
        assert (late.name, "CASE WHEN" in late.query) == ("sums_late", True)
        assert query(lake, "FROM sums_late") == []

    def shape(self, lake: Commits) -> str:
        snapshot = lake.snapshot()
        return plan_final_table(snapshot, snapshot.catalog[0]).shape

    @pytest.mark.parametrize("horizon", [BEFORE_ALL, START_US])
    def test_step_with_another_first_table_starts_afresh_unless_it_is_frozen(self, lake: Commits, horizon: int) -> None:
        before, after = Job("plant"), Job("plant")
        before.step(stream="readings", tables=("a", "b"), key="device")(lambda row, state: None)
        after.step(stream="readings", tables=("b", "a"), key="device")(lambda row, state: None)
        register_job(lake, before)
        lake.write({}, [lake.snapshot().progress.update_progress("a", Progress(processed=1, horizon=horizon), 5)])
        if horizon == BEFORE_ALL:
            register_job(lake, after)
            slots = lake.snapshot().progress.list_progress()
            assert {(step, progress.definition, bool(progress.earlier)) for (step, _), progress in slots.items()} == {
                ("b", "", True)
            }
        else:
            with pytest.raises(StopError, match="name a first"):
                register_job(lake, after)

    def test_view_becomes_stored_and_a_view_again(self, lake: Commits) -> None:
        for kind, function, total in [
            ("view", "sum", 6),
            ("stored", "max", 3),
            ("view", "min", 0),
            ("stored", "sum", 6),
        ]:
            register_job(lake, build_job(kind=kind, sums=HOURLY.replace("sum(", f"{function}(")))
            refresh(lake)
            assert query(lake, "SELECT total FROM sums") == [(total,)]
            assert ("sums" in lake.snapshot().tables) == (kind == "stored")

    @pytest.mark.parametrize("kind", ["final", "keyed", *as_extended("batch")])
    def test_stored_table_starts_afresh_as_another_kind(self, lake: Commits, kind: str) -> None:
        register_job(lake, build_job(sums=HOURLY))
        refresh(lake)
        register_job(lake, DEFINITIONS[kind]("plant"))
        snapshot = lake.snapshot()
        assert "sums" not in snapshot.tables or snapshot.rows("sums") == 0
        assert snapshot.progress.read_progress("sums") is None

    @pytest.mark.parametrize("kind", ["view", "final", "keyed", "batch"])
    def test_table_with_frozen_results_keeps_its_kind(self, lake: Commits, kind: str) -> None:
        self.freeze(lake)
        with pytest.raises(StopError, match=r"cannot be recomputed.*give the new table another name"):
            register_job(lake, DEFINITIONS[kind]("plant"))

    def test_table_with_frozen_results_keeps_its_windows(self, lake: Commits) -> None:
        self.freeze(lake)
        with pytest.raises(StopError, match="frozen results with other windows"):
            register_job(lake, build_job(sums=HOURLY.replace("1 hour", "2 hours")), RETENTION)
