"""An export resumes from its checkpoint: it skips no row, repeats none, and does not read its history."""

import json
import random
import time
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import edgewater
from edgewater_server.alarms.delivery import retries
from edgewater_server.alarms.exports import destination_export
from edgewater_server.alarms.exports.row_queries import RowQueries
from lake.maintenance.scheduler import Maintenance
from lake.project_zone import record_timezone
from lake.tables.aggregate import partials_from
from lake.user_transactions.minute_switch import MinuteSwitch
from lake.user_transactions.new_lake import open_worker_lake
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.services.receivers import web_server

NOW = datetime.now(UTC)
TIME = pa.timestamp("us", "UTC")
EXPORT = '[[results]]\ntable = "made"\nto = "me"\n'


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))


def write(stack, *days, time_type=TIME):
    """Write a row for each of these days from now. None gives a row without a time."""
    times = pa.array([None if day is None else NOW + timedelta(days=day) for day in days], TIME)
    stack.lake.write({"made": pa.table({"ts": times.cast(time_type), "day": pa.array(days, pa.int64())})})


def restart(stack, passes=1):
    stack.process.close()
    stack.process = stack.start_service()
    for _ in range(passes):
        stack.process.run_once()


def read_messages(stack):
    return [json.loads(line) for line in stack.told.read_text().splitlines()] if stack.told.exists() else []


def list_sent(stack, column="day"):
    return [message["row"][column] for message in read_messages(stack) if message["row"] is not None]


def compact(stack):
    return any("merged" in step for step in list(iter(Maintenance(stack.lake).step, None)))


def test_ids_stay_and_no_row_is_sent_again_when_the_project_gets_a_zone(tmp_path, monkeypatch):
    stacks = []
    for name in ("utc", "chicago"):
        (tmp_path / name).mkdir()
        stacks.append(stack := AlarmSetup(tmp_path / name, EXPORT))
        write(stack, 0)
        restart(stack)
        if name == "chicago":
            monkeypatch.setenv("EDGEWATER_PROJECT__TIMEZONE", "America/Chicago")
            record_timezone(stack.lake, "America/Chicago")
        write(stack, 0, 1)  # The first of the equal rows is known only by its id.
        restart(stack, passes=2)

    in_utc, in_chicago = ([json.loads(line) for line in stack.told.read_text().splitlines()] for stack in stacks)
    assert [message["row"]["day"] for message in in_chicago] == [0, 0, 1]
    assert [(one["id"], one["row"]) for one in in_chicago] == [(one["id"], one["row"]) for one in in_utc]


def test_start_after_compaction_reads_only_the_times_of_new_rows_in_both_tables(tmp_path, monkeypatch):
    stack = AlarmSetup(tmp_path, EXPORT)
    for day in range(-9, 0):
        write(stack, day)
    restart(stack)
    write(stack, 1)
    assert compact(stack)

    counts = []
    find_unsent = RowQueries.find_unsent

    def count_and_find(self, region, sent_region, limit):
        rows = self._run(self._select_rows(region, "true"))
        outcomes = self._run(self._select_records(sent_region))
        counts.append((rows.num_rows, outcomes.num_rows))
        return find_unsent(self, region, sent_region, limit)

    monkeypatch.setattr(RowQueries, "find_unsent", count_and_find)
    restart(stack)
    restart(stack)
    assert counts == [(1, 0)]
    assert list_sent(stack) == [*range(-9, 0), 1]


@pytest.mark.parametrize("time_type", [TIME, pa.int64(), *as_extended(pa.date32())], ids=str)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.extended) for seed in (1, 2, 3))])
def test_late_equal_and_untimed_rows_are_sent_once_across_restarts(tmp_path, monkeypatch, seed, time_type):
    monkeypatch.setattr(destination_export, "ROWS_MAX", 3)
    generator = random.Random(seed)
    stack = AlarmSetup(tmp_path, EXPORT)
    written = []
    for _ in range(12):
        days = generator.sample([None, *range(-4, 12)], generator.choice([1, 1, 5]))
        write(stack, *days, time_type=time_type)
        written += days
        generator.choice([restart, compact, lambda stack: stack.process.run_once()])(stack)

    restart(stack, passes=len(written) // 3 + 1)
    assert sorted(list_sent(stack), key=str) == sorted(written, key=str)


def test_rows_that_were_queued_for_one_address_reach_only_it_after_a_restart(tmp_path):
    with web_server() as good, web_server() as down:
        receiver = f'[to.erp]\nhttp = ["http://{good.address}/", "http://{down.address}/"]\n'
        stack = AlarmSetup(tmp_path, EXPORT.replace('"me"', '"erp"') + receiver)
        write(stack, -2, -1)
        down.responses = [(200, {}), (503, {})]
        restart(stack)
        restart(stack)
    assert [json.loads(request.body)["row"]["day"] for request in good.requests] == [-2, -1]
    assert [json.loads(request.body)["row"]["day"] for request in down.requests] == [-2, -1, -1]


def test_row_that_a_removed_export_had_queued_is_sent_by_the_remaining_one(tmp_path):
    with web_server() as down:
        remaining = EXPORT.replace('"me"', '"erp"')
        removed = remaining + 'where = "day < 0"\n'
        stack = AlarmSetup(tmp_path, f'{removed}{remaining}[to.erp]\nhttp = "http://{down.address}/"\n')
        down.responses = [(503, {})] * 2
        for day in (-2, -1):
            write(stack, day)
            stack.process.run_once()
        stack.file.write_text(stack.file.read_text().replace(removed, ""))
        restart(stack)
    assert [json.loads(request.body)["row"]["day"] for request in down.requests[2:]] == [-2, -1]


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_rows_that_an_earlier_release_has_sent_are_not_repeated(tmp_path, has_checkpoint):
    stack = AlarmSetup(tmp_path, EXPORT)
    write(stack, -9)
    restart(stack, passes=int(has_checkpoint))
    write(stack, 5, 5, None)
    outcomes = """SELECT md5('made' || json_merge_patch('{}', to_json(r))) AS id, 'me' AS receiver, 'sent' AS answer
        FROM made r WHERE day IS DISTINCT FROM -9"""
    stack.lake.write({"edgewater_sent": stack.lake.snapshot().query(outcomes).arrow()})

    for day in (2, 5, None):
        write(stack, day)
        restart(stack)
    assert list_sent(stack) == [-9, 2, 5, None]


def test_row_is_sent_again_after_its_outcome_is_deleted(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT)
    write(stack, -1)
    restart(stack)
    restart(stack)
    stack.process.close()
    stack.lake.close()
    with edgewater.open(tmp_path / "lake") as lake, lake.transaction() as transaction:
        transaction.delete("edgewater_sent", "receiver = 'me'")
    stack = AlarmSetup(tmp_path, EXPORT)
    restart(stack)
    assert list_sent(stack) == [-1, -1]


def test_first_row_is_sent_although_the_version_of_its_table_equals_the_previous_transaction(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT)
    for _ in range(2):
        stack.process.run_once()
    transaction = stack.lake.snapshot().transaction
    write(stack, -1)
    assert stack.lake.snapshot().versions["made"] == transaction

    stack.process.run_once()
    assert list_sent(stack) == [-1]


def test_old_row_is_sent_when_a_subquery_comes_to_select_it(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT + 'where = "day < (SELECT max(day) FROM made)"\n')
    for day in (-5, -1):
        write(stack, day)
        restart(stack)
    assert list_sent(stack) == [-5]


@pytest.mark.parametrize("is_view", [False, True])
def test_minute_that_a_late_reading_changes_is_sent_again_after_a_restart(tmp_path, is_view):
    stack = AlarmSetup(tmp_path, EXPORT.replace("made", "readings_1m"))
    ts = pa.array([NOW.replace(second=30) - timedelta(days=1)], TIME)
    for seq in (1, 2):
        rows = readings(10, seq=seq)
        rows = rows.set_column(rows.column_names.index("ts"), "ts", ts)
        minutes = {} if stack.lake.snapshot().minutes_are_view else {"readings_1m": partials_from(rows)}
        stack.lake.write({"readings": rows, **minutes})
        if is_view and seq == 1:
            MinuteSwitch(stack.lake).switch(to_view=True)
        restart(stack)
    assert stack.lake.snapshot().minutes_are_view == is_view
    assert list_sent(stack, "sum") == [10, 20]


@pytest.mark.parametrize("table", ["readings_1m", "stored_copy"])
def test_no_minute_is_repeated_or_skipped_when_a_worker_stores_the_minutes(tmp_path, table):
    open_worker_lake(tmp_path / "lake").close()
    stack = AlarmSetup(tmp_path, EXPORT.replace("made", table))
    register_job(stack.lake, build_job(stored_copy="SELECT minute, device, count, sum FROM readings_1m"))
    generator = random.Random(1)

    def write_minutes(ago_s):
        rows = readings(*(generator.random() for _ in range(300)), ago_s=ago_s, every_s=1)
        for first in range(2):  # With each minute in two files, the view and the table add in different orders.
            stack.lake.commit(stack.lake.prepare({"readings": rows.take([*range(first, 300, 2)])}, with_minutes=True))
        stack.lake.publish()

    write_minutes(30_000)
    refresh(stack.lake, time.time_ns() // 1000)
    restart(stack)
    write_minutes(20_000)
    list(iter(Maintenance(stack.lake, {"readings": 86_400}, stores_minutes=True).step, None))
    write_minutes(10_000)
    refresh(stack.lake, time.time_ns() // 1000)
    restart(stack, passes=2)

    assert not stack.lake.snapshot().minutes_are_view
    minutes = list_sent(stack, "minute")
    assert (len(minutes), sum(list_sent(stack, "count"))) == (len(set(minutes)), 900)
