"""One impossible value fails only the queries that need its device. The error names it and a remedy that works."""

import io
import os
import re
import shlex
from datetime import timedelta

import psycopg
import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.cli.main import main
from edgewater.errors import RejectError
from edgewater_server.console.access.overview import build_limited_overview
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.dashboards.job_delays import select_delays
from edgewater_server.console.monitoring.delays import list_delays, list_job_delays
from edgewater_server.console.sql.download_file import Download
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from lake.derived import failing_rows
from lake.derived.slicing import Slicer
from lake.query.errors import QueryTimeoutError, QueryValueError
from lake.tables.schema import READINGS
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from stream_jobs.hosting.status_files import list_table_failures
from stream_jobs.hosting.table_watch import TableWatch
from stream_jobs.jobs.final_definitions import read_final_status
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings
from tests.component.stream_jobs.engine.test_stored_tables import FIRST, HOUR, World
from tests.support.cases import as_extended
from tests.support.data.statuses import parse_statuses
from tests.support.services.postgres_port import serve_postgres
from tests.support.services.served_console import serve_console

IMPOSSIBLE = 4294967295
SECOND = timedelta(seconds=1)
BILLS = """SELECT device, time_bucket(INTERVAL 1 DAY, ts) AS start, sum(value * 1000)::INTEGER AS total
    FROM readings WHERE name = 'kwh' GROUP BY ALL"""
FLEET = BILLS.replace("device, ", "")
MONTHS = BILLS.replace("1 DAY", "1 MONTH")
USAGE = """SELECT device, ts AS start, (value - lag(value) OVER (PARTITION BY device ORDER BY ts))::INTEGER AS total
    FROM readings WHERE name = 'kwh'"""
WIDE = "SELECT device, ts AS start, kwh::INTEGER AS total FROM wide"
HOT = """SELECT device, time_bucket(INTERVAL 1 SECOND, ts) AS ts FROM readings
    GROUP BY ALL HAVING max(value)::INTEGER > 80"""
TOTALS = "SELECT device, total FROM sums ORDER BY device"
NAMES_DEVICE = "table sums fails: the query fails on a row of device meter-7"
LAST_GOOD = [{"device": "good", "total": 1000}, {"device": "meter-7", "total": 1000}]


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr("lake.transaction_log.log.CLOCK_AHEAD_S_MAX", float("inf"))
    world = World(tmp_path / "lake")
    with world.lake:
        yield world


@pytest.fixture
def probes(monkeypatch):
    """The SQL of each probe."""
    statements, probe = [], Slicer.probe
    monkeypatch.setattr(Slicer, "probe", lambda self, sql: statements.append(sql) or probe(self, sql))
    return statements


def send(world, device, at_s, value, name="kwh"):
    world.write((FIRST + at_s * SECOND, value), device=device, name=name, received_at=FIRST)


def break_table(world, query=BILLS, **more):
    """Store good results, and then send an impossible value between good ones, which no refresh has seen."""
    send(world, "good", 0, 1)
    send(world, "meter-7", 0, 1)
    world.start(query, **more)
    world.refresh()

    send(world, "meter-7", 1.000123, IMPOSSIBLE)
    send(world, "meter-7", 2, 2)
    send(world, "good", 2, 2)


def follow_advice(world, problem):
    program, *arguments = shlex.split(re.search("`(.+)`", problem)[1])
    assert program == "edgewater"
    assert main([*arguments, "--dir", world.lake.location, "--yes"]) == 0


def test_every_reader_gets_an_error_with_the_device_before_a_refresh(world, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.0)
    break_table(world)

    assert main(["query", TOTALS, "--dir", world.lake.location, "--format", "csv"]) != 0
    assert NAMES_DEVICE in capsys.readouterr().err

    with (
        lake.open(world.lake.location) as local,
        serve_console(tmp_path, secured=False) as console,
        lake.open(console.url) as remote,
        serve_postgres(tmp_path / "lake", "postgresql") as port,
        psycopg.connect(port.uri, autocommit=True) as connection,
    ):
        for opened in (local, remote):
            with pytest.raises(RejectError, match=NAMES_DEVICE):
                opened.query(TOTALS, timezone="Asia/Tokyo")
            with pytest.raises(RejectError, match=NAMES_DEVICE):
                opened.table("sums").scan()
            assert opened.table("sums").scan(["total"], "good", timezone="Asia/Tokyo").dicts() == [{"total": 3000}]

        with pytest.raises(psycopg.Error, match=NAMES_DEVICE):
            connection.execute(TOTALS)
        connection.execute("SET TIME ZONE 'Asia/Tokyo'")
        assert connection.execute("SELECT total FROM sums WHERE device = %s", ["good"]).fetchall() == [(3000,)]


@pytest.mark.parametrize(
    ("query", "total", "timezone"),
    [(BILLS, 7000, "Asia/Tokyo"), (USAGE, 3, "UTC"), *as_extended((MONTHS, 7000, "UTC"), (USAGE, 3, "Asia/Tokyo"))],
    ids=["days in another zone", "lag", "months", "lag in another zone"],
)
def test_other_devices_stay_exact_while_the_refresh_fails(world, query, total, timezone):
    break_table(world, query, doubled="SELECT device, start, 2 * total AS total FROM sums")
    world.refresh()
    send(world, "good", 3, 4)
    world.refresh()
    snapshot = world.lake.snapshot().with_timezone(timezone)

    for source, parameters in [
        ("sums WHERE device = 'good'", None),
        ("sums s WHERE s.device <> ? AND total > 0", ["meter-7"]),
        ("sums WHERE device IN $ids", {"ids": ["good", "other"]}),
        ("sums WHERE device LIKE 'g%' OR device = 'other'", None),
    ]:
        assert snapshot.query(f"SELECT sum(total) AS n FROM {source}", parameters).dicts() == [{"n": total}]
    assert snapshot.query("SELECT sum(total) AS n FROM doubled WHERE device = 'good'").dicts() == [{"n": 2 * total}]
    for table in ("sums", "doubled"):
        with pytest.raises(QueryValueError, match=re.escape(world.status().problem)):
            snapshot.query(f"FROM {table}")


@pytest.mark.parametrize(
    ("sql", "total"),
    [
        ("SELECT f.total FROM sums s, fleet f WHERE s.device = 'a'", 30_000),
        ("SELECT sum(total) FROM sums WHERE device = 'a' OR total > 15000", 30_000),
        ("SELECT count(b.total) FROM sums a LEFT JOIN sums b USING (device) WHERE b.device IS NULL", 0),
        *as_extended(
            ("SELECT total FROM fleet", 30_000),
            ("SELECT (SELECT sum(total) FROM sums) FROM sums WHERE device = 'a'", 30_000),
            ("SELECT b.total FROM sums a, sums b WHERE a.device = 'a' AND b.device = 'b'", 20_000),
        ),
    ],
)
def test_condition_on_one_read_takes_no_device_from_another_in_another_zone(world, sql, total):
    world.start(BILLS, fleet="SELECT start, sum(total) AS total FROM sums GROUP BY ALL")
    send(world, "a", 0, 4)
    world.refresh()
    world.refresh()
    send(world, "a", 1, 6)
    send(world, "b", 0, 20)
    assert world.lake.snapshot().query(sql, timezone="Asia/Tokyo").arrow()[0].to_pylist() == [total]


def test_failing_full_refresh_fails_its_queries_and_those_of_its_readers_until_it_is_repaired(world):
    break_table(world, f"{BILLS} LIMIT 10", copied="FROM sums")
    world.refresh()
    snapshot = world.lake.snapshot()
    for table in ("sums", "copied"):
        with pytest.raises(RejectError, match=r"table sums fails: .*meter-7"):
            snapshot.query(f"FROM {table} WHERE device = 'good'")
    assert snapshot.describe("FROM sums").names == ["device", "start", "total"]
    assert {"name": "sums"} in snapshot.query("SHOW TABLES").dicts()

    follow_advice(world, world.status().problem)
    world.refresh()
    assert world.lake.snapshot().query(TOTALS).arrow()["total"].to_pylist() == [3000, 3000]


def test_paused_table_keeps_its_rows_with_a_note(world):
    world.start(f"{BILLS} LIMIT 10")
    send(world, "good", 0, 1)
    world.refresh()
    with lake.open(world.lake.location) as opened:
        assert opened.query(TOTALS).note == ""

    world.retention_s["readings"] = 86_400
    world.expire()
    with lake.open(world.lake.location) as opened:
        for result in (opened.query(TOTALS), opened.table("sums").scan(["device", "total"])):
            assert result.dicts() == LAST_GOOD[:1]
            assert "Table sums is not being updated" in result.note
    headers = Download(io.BytesIO(), "result", "csv", "text/csv", result.note).build_headers()
    assert "result-out-of-date.csv" in headers["content-disposition"]


def test_stream_whose_late_row_fails_names_the_device(world):
    world.start("SELECT ts AS start, value::INTEGER AS total FROM readings")
    world.write(*((FIRST + number * SECOND, IMPOSSIBLE if number == 60_000 else 1) for number in range(1, 60_001)))

    with (
        pytest.raises(QueryValueError, match="a row of device a: "),
        world.lake.snapshot().stream("FROM sums", batch_rows=2048) as result,
    ):
        list(result)


def test_query_that_works_or_has_a_fault_of_its_own_blames_no_table(world, probes):
    world.start(BILLS)
    send(world, "good", 0, 1)
    world.refresh()
    send(world, "good", 1, 200)
    snapshot = world.lake.snapshot()

    assert snapshot.query(TOTALS).dicts() == [{"device": "good", "total": 201_000}]
    with pytest.raises(QueryTimeoutError):
        snapshot.query("SELECT sum(total + range) FROM sums, range(1000000000000)", timeout_s=0.05)
    assert probes == []

    with pytest.raises(QueryValueError, match=r"^the query failed: .*201000"):
        snapshot.query("SELECT total::SMALLINT FROM sums")


def test_table_without_any_good_results_keeps_its_error(world):
    send(world, "meter-7", 0, IMPOSSIBLE)
    world.start(BILLS)
    with pytest.raises(RejectError, match="4294967295000"):
        world.lake.snapshot().query(TOTALS)


@pytest.mark.parametrize("query", [BILLS, WIDE, *as_extended(FLEET, USAGE)], ids=["by device", "wide", "fleet", "lag"])
def test_advised_command_deletes_only_the_impossible_reading(world, query):
    break_table(world, query)
    last_good = world.read(merged=False)
    if query != WIDE:
        send(world, "meter-7", 1.000123, 230, name="volts")
    assert world.totals() == last_good

    problem = world.status().problem
    assert "fails on a row of device meter-7: " in problem
    assert len(problem.splitlines()) == 1
    kept = world.lake.snapshot().query(f"FROM readings WHERE value <> {IMPOSSIBLE} ORDER BY ALL").dicts()
    follow_advice(world, problem)
    world.refresh()

    snapshot = world.lake.snapshot(merged=False)
    assert world.status().problem == ""
    assert snapshot.query("FROM readings ORDER BY ALL").dicts() == kept
    assert snapshot.query("FROM sums ORDER BY ALL").dicts() == snapshot.query(f"{query} ORDER BY ALL").dicts()


def test_advice_to_keep_double_repairs_the_table_with_all_devices(world):
    break_table(world)
    world.refresh()
    assert "keep DOUBLE" in world.status().problem

    world.start(BILLS.replace("::INTEGER", ""))
    world.refresh()
    assert world.status().problem == ""
    totals = world.lake.snapshot(merged=False).query(TOTALS).arrow()["total"].to_pylist()
    assert totals == [3000, (IMPOSSIBLE + 3) * 1000]


def test_search_is_bounded_and_not_repeated_until_its_row_is_gone(world, probes):
    others = [{"ts": FIRST, "device": f"flat-{number}", "name": "kwh", "value": 1.0} for number in range(1000)]
    world.lake.write({"readings": pa.Table.from_pylist(others, READINGS)})
    break_table(world)
    send(world, "meter-9", 1, IMPOSSIBLE)
    world.refresh()
    assert re.search(r"device meter-7: .* others fail too", world.status().problem)
    assert len(probes) <= 20

    probes.clear()
    send(world, "meter-7", 3, 1)
    world.refresh()
    assert "meter-7" in world.status().problem
    assert len(probes) <= 3

    follow_advice(world, "`edgewater devices delete-readings meter-7 --name kwh`")
    world.refresh()
    assert "device meter-9: " in world.status().problem


def test_total_that_ordinary_values_overflow_blames_no_device(world, probes):
    world.start(FLEET)
    for device in "abc":
        send(world, device, 0, 1_000_000)
    world.refresh()
    assert "out of range" in world.status().problem
    assert "device" not in world.status().problem

    probes.clear()
    send(world, "a", 1, 230, name="volts")
    world.refresh()
    assert probes == []


def test_search_that_runs_out_of_time_leaves_the_error_of_the_query(world, monkeypatch):
    monkeypatch.setattr(failing_rows, "SEARCH_S_MAX", 1e-9)
    break_table(world)
    world.refresh()
    assert "out of range" in world.status().problem
    assert "meter-7" not in world.status().problem


def test_final_table_names_the_device_and_continues_after_the_advised_command(world):
    job = Job("sums")
    job.sql("sums", BILLS, final="10 min")
    register_job(world.lake, job)
    world.engine = SqlEngine(world.lake, world.clock, lambda _: FIRST + 25 * HOUR, self_check=False)
    send(world, "good", 0, 1)
    send(world, "meter-7", 0, 1)
    send(world, "meter-7", 1, IMPOSSIBLE)
    world.clock.advance(25 * 3600)
    world.refresh()

    snapshot = world.lake.snapshot()
    problem = read_final_status(snapshot, next(entry for entry in snapshot.catalog if entry.name == "sums")).problem
    assert "device meter-7: " in problem
    follow_advice(world, problem)
    world.refresh()
    assert world.lake.snapshot().query(TOTALS).dicts() == LAST_GOOD


def test_status_has_the_whole_advice_and_a_limited_viewer_none_of_it(world):
    break_table(world)
    world.refresh()
    watch = TableWatch(world.lake, world.clock, None)
    watch.check()
    running = {"at": 1000.0, "pid": os.getpid(), "ready": True, "kind": "worker"}
    failing = list_table_failures(watch.tables, watch.tables[0]["job_id"])
    files = {"worker": running | {"tables": watch.tables}, "worker-sums": running | {"job": "sums", "failing": failing}}
    observation = StackObservation("data", 1000.0, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    report = build_status_report(observation, None)
    assert report["problems"] == [f"table sums of job sums fails: {world.status().problem}"]

    delays = list_delays(report, observation)
    overview = build_limited_overview({"at": 1000.0, "state": "running", "delays": delays}, [], [])
    catalog = world.lake.snapshot().catalog
    on_panel = select_delays(list_job_delays(report, delays), catalog, ["sums"], is_limited=True)
    assert "meter-7" in str(delays)
    assert len(on_panel) == 1
    assert not re.search("meter-7|42949", str([overview, on_panel]))


@pytest.mark.parametrize(
    ("advice", "corrected", "devices"),
    [
        ("keep DOUBLE", "value", ["boiler-1", "meter-7"]),
        ("TRY_CAST in a filter", "TRY_CAST(value AS INTEGER)", ["boiler-1"]),
        ("edgewater devices delete-readings", "", ["boiler-1"]),
    ],
)
def test_failing_rule_has_one_line_with_the_value_and_remedies_that_work(tmp_path, advice, corrected, devices):
    sql = "SELECT DISTINCT device FROM readings WHERE value::INTEGER > 80"
    stack = AlarmSetup(tmp_path, f'[[alarms]]\nname = "hot"\nto = "me"\nsql = "{sql}"\n')
    stack.lake.write({"readings": pa.concat_tables([readings(90), readings(IMPOSSIBLE, device="meter-7")])})
    stack.process.run_once()
    (problem,) = stack.process.get_status_fields()["waiting_for"].splitlines()
    assert str(IMPOSSIBLE) in problem
    assert advice in problem

    if corrected:
        stack.file.write_text(stack.file.read_text().replace("value::INTEGER", corrected))
    else:
        follow_advice(stack, f"`{advice} meter-7 --name temperature`")
    stack.process.run_once()
    status = stack.process.get_status_fields()
    assert (status["waiting_for"], sorted(alarm["device"] for alarm in status["open_alarms"])) == ("", devices)


@pytest.mark.parametrize("timezone", ["Asia/Tokyo", *as_extended("UTC")])
@pytest.mark.parametrize("stored", [True, False], ids=["stored", "view"])
def test_table_rule_checks_the_other_devices_and_leaves_the_alarm_of_the_failing_one(tmp_path, stored, timezone):
    rule = '[[alarms]]\nname = "hot"\nto = "me"\ntable = "hot"\nends_after = "1d"\n'
    stack = AlarmSetup(tmp_path, f'[project]\ntimezone = "{timezone}"\n{rule}')
    job = Job("hot")
    job.sql("hot", HOT, stored=stored)
    register_job(stack.lake, job)

    def check(**values):
        stack.lake.write({"readings": pa.concat_tables(readings(value, device=name) for name, value in values.items())})
        stack.process = stack.start_service()  # All rules are due after a start.
        stack.process.run_once()
        status = stack.process.get_status_fields()
        return sorted(alarm["device"] for alarm in status["open_alarms"]), status["waiting_for"]

    assert check(a=1, b=1, faulty=90, y=1, z=1) == (["faulty"], "")
    devices, problem = check(a=90, faulty=IMPOSSIBLE, z=90)
    assert devices == ["a", "faulty", "z"]
    assert "the rule does not check faulty until" in problem


def test_rule_with_a_misspelled_column_has_one_line_without_advice_on_values(tmp_path):
    stack = AlarmSetup(tmp_path, '[[alarms]]\nname = "hot"\nto = "me"\nsql = "SELECT devic FROM readings"\n')
    stack.lake.write({"readings": readings(90)})
    stack.process.run_once()
    (problem,) = stack.process.get_status_fields()["waiting_for"].splitlines()
    assert "did you mean device" in problem
    assert not re.search(r"LINE|\^|delete", problem)
