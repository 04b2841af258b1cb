"""Test that final tables and idle keys wait for their Kafka sources, and that no row is both uncounted and not late."""

import functools
from unittest.mock import Mock

import msgspec
import pyarrow as pa
import pytest

from edgewater.cli import main as cli
from edgewater.protocol.streams import MARKS
from edgewater.protocol.time_units import us_to_datetime
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sources.changes import DeclaredSource, register_sources, store_marks
from stream_jobs.engine.sources.reader import SourceReader, read_stored_sources
from stream_jobs.engine.sources.state import GAPS_MAX, Sources, SourceState
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.hosting.gap_watch import GapWatch
from stream_jobs.jobs.declared_streams import build_stream_schema
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.replayed_rows import date_replayed_rows
from stream_jobs.jobs.source_gaps import Gap
from stream_jobs.source_marks import MARK_COLUMNS, Mark, are_marks
from stream_jobs.worker.reporting.job_names import JobNameWatch
from tests.support.data.registered_jobs import query

START_US = 1_800_000_000_000_000
COUNTS = "SELECT time_bucket(INTERVAL '10 s', ts) AS ts, count(*) AS n FROM {} GROUP BY ALL"
ORDERS = DeclaredSource("orders", "orders", "shop.orders")
SCHEMA = build_stream_schema({"name": "string", "value": "float64"})


def to_us(seconds):
    return START_US + seconds * 1_000_000


def build_rows(ts_s, received_s, mapping):
    row = {"ts": to_us(ts_s), "received_at": to_us(received_s), "device": "shop", "function": f"mapping.{mapping}"}
    return pa.Table.from_pylist([row | {"name": "a", "value": 1.0, "epoch": 1, "seq": 1, "row": 0}], SCHEMA)


class Site:
    """A lake with its engines. Times are seconds after START_US."""

    def __init__(self, lake, clock):
        self.lake = lake
        self.clock = clock
        self._engines = [SqlEngine(lake, clock, self._get_watermark, self_check=False)]

    def _get_watermark(self, _snapshot):
        return us_to_datetime(self.clock.time_us())

    def add_job(self, job):
        register_job(self.lake, job)
        if job.stateful_steps:
            self._engines.append(StepEngine(self.lake, self.clock, LocalRunner(job), self._get_watermark))

    def add_counts(self, stream="orders"):
        job = Job("shop")
        job.sql("counts", COUNTS.format(stream), final="5 s")
        self.add_job(job)

    def declare(self, *sources):
        register_sources(self.lake, "", sources, self.clock.time_us())

    def add_row(self, ts_s, received_s, stream="orders", mapping="orders"):
        self.lake.write({stream: build_rows(ts_s, received_s, mapping)})

    def mark(self, time_s, received_s, stream="orders", mapping="orders", **fields):
        mark = Mark(to_us(time_s), "", mapping, stream, **fields)
        row = dict(zip(MARK_COLUMNS, mark, strict=True)) | {"received_at": to_us(received_s), "seq": 1}
        self.lake.write({MARKS: pa.Table.from_pylist([row], build_stream_schema(MARK_COLUMNS))})

    def run_at(self, now_s):
        self.clock.advance((to_us(now_s) - self.clock.time_us()) / 1e6)
        for engine in self._engines:
            while engine.step():
                continue
        store_marks(self.lake, self.clock.time_us())

    def count(self):
        """Return the numbers of counted and of late rows."""
        counted = query(self.lake, "SELECT n FROM counts") if "counts" in self.lake.snapshot().tables else []
        return sum(n for (n,) in counted), len(query(self.lake, "SELECT 1 FROM counts_late"))

    def get_error(self):
        return self.lake.snapshot().progress.read_progress("counts").error


@pytest.fixture
def site(tmp_path):
    clock = ManualClock(START_US)
    with open_commits(tmp_path / "lake", create=True, clock=clock) as lake:
        yield Site(lake, clock)


@pytest.fixture
def running(site):
    """A site whose source has been read up to second 20, and whose first row is counted."""
    site.declare(ORDERS)
    site.add_counts()
    site.add_row(1, 1)
    site.mark(20, 21)
    site.run_at(22)
    assert site.count() == (1, 0)
    return site


def test_backlog_of_an_outage_is_counted_and_other_late_rows_are_listed(running):
    running.run_at(50)
    running.add_row(25, 51)
    running.add_row(2, 51)  # Its window had closed before the outage.
    running.add_row(25, 51, mapping="other")
    running.mark(50, 52)
    running.add_row(25, 53)
    running.run_at(54)
    assert running.count() == (2, 3)

    running.add_counts()  # A restart registers the job again.
    assert running.count() == (2, 3)


def test_history_counts_if_the_stream_was_empty_at_the_registration(site):
    site.declare(ORDERS)
    site.add_counts()
    site.add_row(-9000, 1)
    site.run_at(30)
    site.add_row(-5000, 31)
    site.mark(0, 32)
    site.run_at(33)
    assert site.count() == (2, 0)


def test_late_rows_of_an_earlier_release_stay_late(site):
    site.add_row(-9000, -100)
    site.declare(ORDERS)
    site.add_counts()
    site.add_row(1, 30)
    site.mark(29, 31)
    site.run_at(32)
    assert site.count() == (1, 1)


def test_joined_rows_of_a_gap_count_as_received_at_its_start(site):
    site.declare(DeclaredSource("payments", "payments", "shop.payments"))
    site.add_row(-100, -100, "payments", "payments")
    site.mark(1, 1, "payments", "payments")
    site.add_row(5, 5)
    job = Job("shop")
    job.sql("recent", "FROM payments")
    join = "LEFT JOIN recent p ON p.ts BETWEEN o.ts AND o.ts + INTERVAL '3 s'"
    job.sql("paid", f"SELECT o.ts, p.value FROM orders o {join}", final="5 s")
    site.add_job(job)
    site.run_at(40)

    site.add_row(6, 41, "payments", "payments")
    site.mark(40, 42, "payments", "payments")
    site.run_at(43)
    assert query(site.lake, "SELECT value FROM paid") == [(1.0,)]


def test_source_without_marks_is_a_problem_until_it_is_released(running, tmp_path, monkeypatch, capsys):
    running.add_row(25, 25)
    running.run_at(70)
    assert not running.get_error()
    running.run_at(90)
    assert "waiting for mapping orders" in running.get_error()
    assert running.count() == (1, 0)

    monkeypatch.setattr("lake.commits.open_commits", functools.partial(open_commits, clock=running.clock))
    running.lake.close()  # Otherwise the command would wait for this handle to publish its transaction.
    release = ["jobs", "release", "--dir", str(tmp_path / "lake")]
    for wrong in (["order"], ["orders", "--site", "north"]):
        assert cli.main([*release, *wrong]) != 0
        assert "the Kafka sources: orders" in capsys.readouterr().err
    assert cli.main([*release, "orders"]) == 0
    assert capsys.readouterr().out == "jobs no longer wait for mapping orders\n"
    running.run_at(92)
    assert (running.count(), running.get_error()) == ((2, 0), "")


def test_removed_source_holds_nothing_despite_a_trailing_mark(running):
    running.declare()
    running.mark(22, 23)
    running.add_row(25, 25, mapping="other")
    running.run_at(40)
    assert running.count() == (2, 0)


def test_renamed_source_keeps_its_gap(running):
    running.declare(ORDERS._replace(mapping="sales"))
    running.run_at(50)
    running.add_row(25, 51, mapping="sales")
    running.mark(50, 52, mapping="sales")
    running.run_at(53)
    assert running.count() == (2, 0)


def test_unregistered_source_has_no_gap_over_written_windows_and_ends_with_its_last_mark(site):
    site.add_counts()
    site.add_row(1, 1, mapping="other")
    site.run_at(50)
    site.add_row(25, 51)
    site.mark(10, 52)
    site.run_at(53)
    assert site.count() == (1, 1)

    site.add_row(55, 55)
    site.mark(56, 56, is_last=True)
    site.run_at(70)
    assert site.count() == (2, 1)


def test_source_holds_readings_for_an_hour(site):
    site.declare(DeclaredSource("plant", "readings", "plant"))
    site.mark(0, 0, "readings", "plant")
    site.add_counts("readings")
    site.add_row(1, 1, "readings", "other")
    site.run_at(3000)
    assert site.count() == (0, 0)

    site.add_row(2, 3700, "readings", "plant")
    site.add_row(200, 3700, "readings", "plant")
    site.run_at(4000)
    assert site.count()[0] == 2
    site.mark(3990, 4001, "readings", "plant")
    site.run_at(4003)
    assert site.count() == (2, 1)


@pytest.mark.parametrize(("name", "is_held"), [("wide", True), ("readings_1m_partials", True), ("orders", False)])
def test_source_holds_only_the_readers_of_its_stream(site, name, is_held):
    site.declare(DeclaredSource("plant", "readings", "plant"))
    limited = SourceReader(site.clock).limit(site.lake.snapshot(), [name], to_us(10))
    assert limited.time_us == (None if is_held else to_us(10))


def test_idle_call_waits_for_the_source(running):
    job = Job("visits")

    @job.step(stream="orders", table="ended", key="device", state={}, idle="30 s", on_idle=lambda row, state: {"n": 1})
    def visit(row, state):
        return None

    running.add_job(job)
    running.run_at(23)
    running.run_at(100)
    assert "ended" not in running.lake.snapshot().tables or not query(running.lake, "SELECT n FROM ended")
    [failure] = running._engines[-1].fields()["failing"]
    assert "waiting for mapping orders" in failure["last_error"]

    running.mark(100, 101)
    running.run_at(102)
    assert query(running.lake, "SELECT n FROM ended") == [(1,)]
    assert not running._engines[-1].fields()["failing"]


def test_replayed_row_of_a_written_window_is_late(running):
    catalog = running.lake.snapshot().catalog
    rows = build_rows(2, 2, "orders")
    assert date_replayed_rows(catalog, "visits", rows, to_us(22)) is rows

    running.lake.write({"orders": date_replayed_rows(catalog, "orders", rows, to_us(22))})
    assert running.count() == (1, 1)


def test_default_worker_reports_the_awaited_streams(running):
    watch = JobNameWatch(running.lake, default_job, ())
    watch.check()
    assert {"orders", "readings"}.intersection(watch.fields()["catalog"]["awaited_streams"]) == {"orders"}


def test_watch_commits_only_for_a_new_gap(running):
    tracker = Mock(get_watermark=lambda _: us_to_datetime(to_us(60)))
    watch = GapWatch(running.lake, tracker)
    running.mark(23, 24)
    before = running.lake.snapshot().transaction
    watch.check()
    assert running.lake.snapshot().transaction == before

    running.add_row(25, 51)
    running.mark(50, 52)
    assert running.count() == (1, 1)
    watch.check()
    assert running.count() == (1, 0)


def test_lake_without_kafka_mappings_gets_no_transaction(site):
    before = site.lake.snapshot().transaction
    site.declare()
    assert site.lake.snapshot().transaction == before
    assert read_stored_sources(site.lake.snapshot()) == Sources()


def test_gaps_are_bounded_and_the_longest_stay():
    state = Sources(sources=[SourceState(site="", mapping="orders", stream="orders", read_until_us=to_us(-9000))])
    state.apply([(to_us(10 * n), Mark(to_us(10 * n), "", "orders", "orders")) for n in range(999)], to_us(10_000))
    assert len(state.gaps) == GAPS_MAX
    assert (state.gaps[0].start_us, state.gaps[-1].end_us) == (to_us(-9000), to_us(9980))


@pytest.mark.parametrize(("device", "is_accepted"), [("mapping.orders.m", True), ("pump", False)])
def test_only_a_mapping_can_send_marks(device, is_accepted):
    row = dict(zip(MARK_COLUMNS, Mark(START_US, "", "orders", "orders"), strict=True))
    assert are_marks(MARKS, pa.Table.from_pylist([row | {"device": device}])) == is_accepted


def test_state_of_release_0_11_is_read():
    stored = b"""{"applied_us": 9, "sources": [{"site": "north", "mapping": "sales", "stream": "orders",
        "read_until_us": 7, "registered_us": 1, "topic": "shop", "former_names": ["orders"], "ended_us": 8,
        "is_closed": true}],
        "gaps": [{"stream": "readings", "mappings": ["plant"], "start_us": 0, "end_us": 5, "held_until_us": 4}]}"""
    state = msgspec.json.decode(stored, type=Sources)
    assert state.gaps == [Gap("readings", ("plant",), 0, 5, 4)]
    assert msgspec.json.decode(msgspec.json.encode(state)) == msgspec.json.decode(stored)
