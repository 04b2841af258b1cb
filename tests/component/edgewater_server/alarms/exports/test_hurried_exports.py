"""Rows from a Kafka topic leave between the passes of the alarm service, and before they are committed."""

from datetime import timedelta

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater_server.alarms.exports import destination_export
from edgewater_server.alarms.exports.export_source import read_version
from edgewater_server.alarms.exports.hurried_exports import HurriedExports, StandbyHurriedPaths, find_hurried_paths
from edgewater_server.alarms.exports.row_queries import RowQueries
from lake.tables.staging import PositionUpdate
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sources.changes import DeclaredSource, register_sources
from stream_jobs.hurried_paths import HurriedPaths, HurriedPathsFile
from stream_jobs.jobs.job import DEFAULT_JOB
from tests.component.edgewater_server.alarms.exports.test_export_source import refresh
from tests.component.edgewater_server.alarms.exports.test_left_rows import read_copy
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import EXPORT, NOW, list_sent, read_messages
from tests.component.edgewater_server.alarms.test_service import HOT, AlarmSetup
from tests.support.data.keyed_steps import FIRST, StepHarness, catch_up
from tests.support.wait import DEADLINE_S

FILTER = "SELECT ts, device, value FROM readings WHERE value > 0"


class Site(AlarmSetup):
    """Exports `table`. A Kafka mapping fills `stream`, and one reading with the value 1 is committed."""

    def __init__(self, folder, table, stream="readings", rules=""):
        super().__init__(folder, rules + EXPORT.replace("made", table))
        (folder / "run").mkdir()
        self.worker = StepHarness(folder / "lake", now=(NOW - FIRST) / timedelta(minutes=1))
        self.lake = self.worker.lake
        self.process = self.start_service()
        register_sources(self.lake, "", [DeclaredSource("shop", stream, "shop.orders")], 0)
        self.worker.send(1)

    def hold(self, value):
        """Add an uncommitted reading, which has its value as its minute."""
        self.worker.hold(self.worker.make_rows(value, name="temperature", value=float(value), received_at=NOW))

    def define(self, query, *, stored):
        job = Job("shop")
        job.sql("made", query, stored=stored)
        register_job(self.lake, job)
        refresh(self)

    def send_between_passes(self):
        self.process.send_hurried_rows()
        self.process._sender.wait(DEADLINE_S)

    def read_paths(self):
        return HurriedPathsFile(self.folder / "run").read()


@pytest.fixture
def long_pauses(monkeypatch):
    monkeypatch.setattr(destination_export, "compute_period_s", lambda _: 3600)


def test_only_the_ways_from_kafka_to_an_export_are_hurried(tmp_path):
    site, job = Site(tmp_path, "made", stream="orders"), Job("shop")
    job.sql("large", "FROM orders", stored=False)
    job.sql("hours", "SELECT time_bucket(INTERVAL 1 HOUR, ts) AS ts, count(*) AS n FROM orders GROUP BY 1", stored=True)

    @job.step(stream="large", table="totals", key="device", state={"n": 0})
    def add_up(row, state):
        return None

    @job.step(stream="orders", table="copies")
    def copy(rows):
        return rows

    register_job(site.lake, job)

    def find(*exported):
        return find_hurried_paths(site.lake.snapshot(), exported)

    assert find("totals", "readings") == HurriedPaths({DEFAULT_JOB: {"shop"}}, {"orders", "large", "totals"})
    assert find("copies") == HurriedPaths({"shop": {"shop"}}, {"orders", "copies"})
    assert find("hours") == HurriedPaths()

    site.file.write_text(site.file.read_text().replace('"made"', '"orders"'))
    site.process = site.start_service()
    for location, tables in (("s3://plant/lake", set()), ("lake", {"orders"})):
        HurriedExports(tmp_path, location).update(site.lake.snapshot(), site.process.rules.results)
        assert site.read_paths().tables == tables


def test_standby_hurries_the_workers_of_its_own_host(tmp_path):
    site = Site(tmp_path, "readings")
    StandbyHurriedPaths(tmp_path, site.lake, lambda: site.process.rules.results, lambda: True).check()
    assert site.read_paths().mappings == {DEFAULT_JOB: {"shop"}}


def test_export_of_sensors_readings_is_not_hurried(tmp_path):
    site = Site(tmp_path, "readings", stream="orders")
    site.process.run_once()
    site.hold(2)
    site.send_between_passes()
    assert list_sent(site, "value") == [1]
    assert site.read_paths() == HurriedPaths()


@pytest.mark.usefixtures("long_pauses")
def test_hurried_export_sends_between_passes_and_runs_no_rule(tmp_path):
    site = Site(tmp_path, "readings", rules=HOT)
    site.process.run_once()
    for value in (90, 91, 92):
        site.hold(value)
        site.send_between_passes()
    assert list_sent(site, "value") == [1, 90, 91, 92]
    assert not site.process.get_status_fields()["alarms_open"]

    site.process.run_once()
    assert site.process.get_status_fields()["alarms_open"] == 1


@pytest.mark.parametrize("table", ["readings", "made"])
def test_export_follows_only_its_own_inputs(tmp_path, table):
    site = Site(tmp_path, table)
    site.define(FILTER, stored=False)
    notes = {"notes": pa.table({"n": [1]})}
    site.lake.write(notes)
    site.process.run_once()
    assert {"readings", "notes"}.intersection(site.process.list_input_tables()) == {"readings"}

    before = read_version(site.lake.snapshot(), table)
    link = PositionUpdate(
        job="other", partition=0, origin_transaction=0, offset=1, topic_id="", last_record_crc=None, state=b""
    )
    assert site.lake.open_uncommitted_writer().expose(notes, [link])
    assert read_version(site.lake.snapshot(), table) == before
    site.hold(2)
    assert read_version(site.lake.snapshot(), table) != before


@pytest.mark.usefixtures("long_pauses")
@pytest.mark.parametrize(
    ("query", "stored", "sent"),
    [(FILTER, True, [1, 2, 3]), (FILTER, False, [1, 2]), ("SELECT value FROM readings", True, [1])],
    ids=["stored filter", "view", "no time"],
)
def test_pause_stays_for_views_and_stored_queries_without_a_time(tmp_path, query, stored, sent):
    site = Site(tmp_path, "made")
    site.define(query, stored=stored)
    site.process.run_once()  # A first pass commits, so the next scan cannot skip any row.
    site.hold(2)
    site.process.run_once()
    site.hold(3)
    site.send_between_passes()
    assert list_sent(site, "value") == sent


@pytest.mark.usefixtures("long_pauses")
def test_pause_stays_for_uncommitted_rows_without_a_time(tmp_path):
    site = Site(tmp_path, "made", stream="made")
    site.lake.write({"made": pa.table({"day": [1]})})
    for days, send in (([2], site.process.run_once), ([2, 3], site.send_between_passes)):
        assert site.lake.expose_uncommitted({"made": pa.table({"day": days})}, [site.worker._link()])
        send()
    assert list_sent(site) == [1, 2]


def test_result_that_an_uncommitted_row_corrects_is_deleted_before_the_refresh(tmp_path):
    site = Site(tmp_path, "made")
    following = "lead(value) OVER (PARTITION BY device ORDER BY ts)"
    site.define(f"SELECT ts, device, coalesce({following}, 0) AS value FROM readings", stored=True)
    for value in (2, 3, 4):
        site.hold(value)
        site.process.run_once()
    assert read_copy(site, "value") == [0, 2, 3, 4]


def start_step(site, chance=0.0):
    """Return an engine whose step copies the values, and adds `chance` to them."""
    job = Job("shop")

    @job.step(stream="readings", table="made", key="device", state={"rows": 0})
    def copy(row, state):
        return {"value": row["value"] + chance}

    engine = site.worker.start(job, commit_delay_max_s=300)
    catch_up(engine)
    return engine


def test_scan_of_appended_results_reads_no_earlier_uncommitted_row(tmp_path, monkeypatch):
    site = Site(tmp_path, "made")
    engine = start_step(site)
    for value in (2, 3):
        site.hold(value)
        catch_up(engine)
    site.process.run_once()

    read = set()
    select_rows = RowQueries._select_rows

    def note_rows(queries, region, condition):
        sql = select_rows(queries, region, condition)
        read.update(queries._run(f"SELECT value {sql}")["value"].to_pylist())
        return sql

    monkeypatch.setattr(RowQueries, "_select_rows", note_rows)
    site.hold(4)
    catch_up(engine)
    site.send_between_passes()
    assert site.lake.snapshot().uncommitted_rows("made").num_rows == 3
    assert (list_sent(site, "value"), read) == ([1, 2, 3, 4], {4})


def test_scan_hashes_results_once_while_none_has_left(tmp_path, monkeypatch):
    site = Site(tmp_path, "made")
    engine = start_step(site)
    site.process.run_once()

    calls = []
    select_rows, find_unsent = RowQueries._select_rows, RowQueries.find_unsent
    monkeypatch.setattr(RowQueries, "_select_rows", lambda *given: calls.append("read") or select_rows(*given))
    monkeypatch.setattr(RowQueries, "find_unsent", lambda *given: calls.append("scan") or find_unsent(*given))
    for value in (2, 3):
        site.hold(value)
        catch_up(engine)
        site.process.run_once()
    site.worker.commit()
    catch_up(engine)
    engine.close()
    site.process.run_once()

    assert list_sent(site, "value") == [1, 2, 3]
    assert calls.count("read") == calls.count("scan") >= 3


@pytest.mark.parametrize("is_random", [False, True])
def test_loss_of_uncommitted_rows_deletes_only_those_that_do_not_return(tmp_path, is_random):
    site = Site(tmp_path, "made")
    engine = start_step(site)
    site.process.run_once()
    for value in (2, 3):
        site.hold(value)
        catch_up(engine)
        site.send_between_passes()
    sent = read_copy(site, "value")
    assert len(sent) == 3

    rows = site.worker.held
    site.worker.lose_held_rows()
    site.process = site.start_service()
    status = site.process.read_status()
    site.process.read_status = lambda: status | {"partitions": {0: {"offset": 0, "end": 2}}}
    site.process.run_once()

    # The worker has caught up, but the step has not.
    site.worker.hold(rows)
    site.process.read_status = lambda: status
    site.process.run_once()
    assert read_copy(site, "value") == sent

    engine = start_step(site, chance=0.5 if is_random else 0.0)
    site.process.run_once()
    site.worker.commit()
    catch_up(engine)
    engine.close()
    site.process.run_once()
    assert read_copy(site, "value") == site.worker.column("SELECT value FROM made ORDER BY 1")
    assert sum(message["row"] is None for message in read_messages(site)) == (2 if is_random else 0)
