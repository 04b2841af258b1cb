"""A receiver is told when a row has left the table, but not when it is only missing."""

import json
from datetime import timedelta

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.errors import SettingsError
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.exports import destination_export, left_rows
from edgewater_server.alarms.exports.erased_keys import list_receivers, purge_erased_keys
from edgewater_server.alarms.exports.key_queries import KeyQueries
from edgewater_server.alarms.exports.refusals import answer_holds, clear_refusals
from edgewater_server.alarms.exports.row_queries import RowQueries
from lake.devices.erasure import erase_device
from lake.maintenance.scheduler import Maintenance
from lake.repair.losses import LOSSES, Loss, build_loss_rows
from lake.transaction_log.regions import Span
from lake.user_transactions.transaction import transact
from stream_jobs.engine.management import delete_job
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import EXPORT, NOW, TIME, read_messages, restart
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.services.receivers import web_server
from tests.support.wait import DEADLINE_S

KEYED = EXPORT + 'key = "device"\n'
DAY_S = 86_400


def set_rows(stack, *rows):
    """Replace the table's rows. Each has a device, a stock, and its age in days."""
    table = pa.table(
        {
            "ts": pa.array([NOW - timedelta(days=age) for _, _, age in rows], TIME),
            "device": pa.array([device for device, _, _ in rows], pa.string()),
            "stock": pa.array([stock for _, stock, _ in rows], pa.int64()),
        }
    )

    def replace_rows(transaction):
        if "made" in stack.lake.snapshot().tables:
            transaction.delete("made", "true")
        if rows:
            transaction.append("made", table)

    transact(stack.lake, replace_rows, DEADLINE_S)


def export(stack, *rows):
    set_rows(stack, *rows)
    stack.process.run_once()


def list_changes(stack):
    return [(message["key"]["device"], message["row"] and message["row"]["stock"]) for message in read_messages(stack)]


def read_copy(stack, column):
    copy = {json.dumps(message["key"]): message["row"] for message in read_messages(stack)}
    return sorted(row[column] for row in copy.values() if row is not None)


def list_warnings(stack):
    return "\n".join(notice["text"] for notice in stack.process.get_status_fields()["notices"])


def test_appended_rows_are_not_searched_for_deletions_but_the_row_that_they_replace_is(tmp_path, monkeypatch):
    stack = AlarmSetup(tmp_path, EXPORT)
    stack.process.run_once()  # The first pass commits, and would store the row's offer beside its outcome.
    with monkeypatch.context() as patch:
        patch.delattr(RowQueries, "find_ends")
        patch.delattr(KeyQueries, "find_left_keys")
        export(stack, ("a", 1, 3))
    assert read_copy(stack, "stock") == [1]

    restart(stack)  # Its commit leaves only one record of the row.
    export(stack, ("a", 2, 4), ("a", 3, 2))
    assert read_copy(stack, "stock") == [2, 3]


def test_key_is_deleted_once_and_only_when_no_row_has_it(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, ("a", 1, 3), ("b", 1, 3))
    export(stack, ("a", 2, 2), ("b", 1, 3))
    export(stack, ("b", 2, 3))
    export(stack, ("a", 1, 3), ("b", 2, 3))
    assert list_changes(stack) == [("a", 1), ("b", 1), ("a", 2), ("a", None), ("b", 2), ("a", 1)]
    assert len({message["id"] for message in read_messages(stack)}) == 6


def test_row_whose_outcome_a_kill_has_lost_is_deleted(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, ("a", 1, 0))
    export(stack, ("a", 1, 0), ("b", 1, 1))
    assert list_receivers(stack.lake.snapshot(), "b") == [], "the row is recorded only in the file"

    set_rows(stack, ("a", 1, 0))
    stack.process = stack.start_service()
    stack.process.run_once()
    assert [change for change in list_changes(stack) if change[0] == "b"] == [("b", 1), ("b", None)]


def test_deletion_after_a_kill_waits_until_the_worker_has_caught_up(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    stack.process.run_once()
    export(stack, ("a", 1, 0))
    set_rows(stack)
    stack.process = stack.start_service()
    status = stack.process.read_status()
    stack.process.read_status = lambda: status | {"partitions": {0: {"offset": 0, "end": 5}}}
    stack.process.run_once()
    assert list_changes(stack) == [("a", 1)]

    stack.process.read_status = lambda: status | {"partitions": {0: {"offset": 0, "end": 0}}}
    stack.process.run_once()
    assert list_changes(stack) == [("a", 1), ("a", None)]


def test_second_row_with_a_written_key_is_refused(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, ("a", 1, 2), ("a", 2, 1))
    export(stack, ("a", 1, 2), ("a", 2, 1), ("a", 3, 0))
    restart(stack)
    assert list_changes(stack) == [("a", 1)]
    assert 'refused 2 exported rows (another row has the key {"device":"a"})' in list_warnings(stack)


def test_exports_of_a_table_to_one_receiver_need_the_same_key(tmp_path):
    with pytest.raises(SettingsError, match="differs in key or deletions"):
        AlarmSetup(tmp_path, KEYED + EXPORT)


@pytest.mark.parametrize("discard", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_many_deletions_from_an_empty_table_wait_for_a_user(tmp_path, monkeypatch, discard):
    monkeypatch.setattr(left_rows, "_UNCONFIRMED_MAX", 2)
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, *((device, 1, 1) for device in "abc"))
    export(stack)
    set_rows(stack, ("d", 2, 1))
    restart(stack)
    assert read_copy(stack, "stock") == [1, 1, 1, 2]
    assert "3 deletions for [to.me] wait" in stack.process.get_status_fields()["waiting_for"]

    assert answer_holds(stack.lake, "me", discard=discard) == ["made"]
    stack.process.run_once()
    assert read_copy(stack, "stock") == ([1, 1, 1, 2] if discard else [2])
    assert not stack.process.get_status_fields()["waiting_for"]


def test_period_that_a_repair_has_given_up_is_not_deleted(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, ("a", 1, 2), ("b", 1, 0))
    lost_us = datetime_to_us(NOW - timedelta(days=2))
    stack.lake.write({LOSSES: build_loss_rows([Loss("x", "is empty", "made", times=Span(lost_us, lost_us + 1))], 0)})
    export(stack)
    assert read_copy(stack, "device") == ["a"]


@pytest.mark.extended
def test_edits_of_the_export_delete_nothing_and_rows_are_deleted_by_their_earlier_key(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, ("a", 1, 1), ("b", 1, 1))
    export(stack, ("a", 2, 1), ("b", 1, 1))
    stack.file.write_text(stack.file.read_text().replace('"device"', '["device", "stock"]\nwhere = "stock > 5"'))
    restart(stack)
    assert read_copy(stack, "stock") == [1, 2]

    export(stack, ("a", 2, 1), ("b", 6, 1))
    assert [message["key"] for message in read_messages(stack)[3:]] == [{"device": "b"}, {"device": "b", "stock": 6}]


@pytest.mark.extended
def test_receiver_that_only_appends_gets_no_deletion(tmp_path):
    stack = AlarmSetup(tmp_path, KEYED + "deletions = false\n")
    export(stack, ("a", 1, 1))
    export(stack, ("b", 1, 1))
    assert list_changes(stack) == [("a", 1), ("b", 1)]


@pytest.mark.extended
def test_deletions_beyond_one_scan_all_go_before_the_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(destination_export, "ROWS_MAX", 2)
    stack = AlarmSetup(tmp_path, KEYED)
    export(stack, *((device, 1, 1) for device in "abc"))
    stack.process.run_once()
    export(stack, ("d", 2, 1))
    for _ in range(2):
        stack.process.run_once()
    assert list_changes(stack)[3:] == [("a", None), ("b", None), ("c", None), ("d", 2)]


def test_receiver_that_fails_on_a_deletion_loses_no_row_and_the_status_names_the_key(tmp_path, monkeypatch):
    monkeypatch.setattr("edgewater_server.alarms.delivery.retries.BACKOFF_RANGE_S", (0.0, 0.0))
    with web_server() as server:
        receiver = f'[to.erp]\nhttp = "http://{server.address}/{{stock}}"\njson = {{ n = "{{stock}}" }}\n'
        stack = AlarmSetup(tmp_path, KEYED.replace('"me"', '"erp"') + receiver)
        export(stack, ("a", 1, 0))
        server.responses = [(500, {}), (400, {})]
        export(stack, ("b", 2, 0))
        assert 'the deletion of {"device":"a"}' in list_warnings(stack)

        restart(stack)
        restart(stack)
        assert "deletions = false" in list_warnings(stack)
        clear_refusals(stack.lake, "erp", discard=False)
        stack.process.run_once()

    bodies = [json.loads(request.body) for request in server.requests]
    deletion = {"id": bodies[1]["id"], "table": "made", "key": {"device": "a"}, "row": None}
    assert bodies == [{"n": "1"}, deletion, deletion, {"n": "2"}, deletion]
    assert [request.path for request in server.requests] == ["/1", "/1", "/1", "/2", "/1"]


def test_erasure_deletes_a_streams_rows_and_then_their_keys(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT.replace("made", "readings"))
    stack.lake.write({"readings": pa.concat_tables([readings(1, 2, device="ann"), readings(3, device="bob")])})
    stack.process.run_once()
    stack.process.close()
    erase_device(stack.lake, "ann", SystemClock())
    exports = stack.process.rules.results
    purge_erased_keys(stack.lake, ["ann"], exports)
    assert list_receivers(stack.lake.snapshot(), "ann") == ["me"]

    restart(stack)
    stack.process.close()
    assert read_copy(stack, "value") == [3]
    purge_erased_keys(stack.lake, ["ann"], exports)
    assert "ann" not in str(stack.lake.snapshot().scan("edgewater_sent").to_pylist())
    restart(stack)
    assert len(read_messages(stack)) == 5


def write_old_and_new(stack):
    for seq, (device, days) in enumerate((("a", 40), ("b", 40), ("a", 0.1)), 1):
        stack.lake.write({"readings": readings(seq, device=device, seq=seq, ago_s=days * DAY_S)})


def test_expiry_changes_nothing_in_the_copy_of_a_view_and_the_status_warns_of_a_long_window(tmp_path):
    stack, job = AlarmSetup(tmp_path, EXPORT + EXPORT.replace("made", "yearly") + 'where = "false"\n'), Job("sums")
    for name, width in (("made", "DAY"), ("yearly", "YEAR")):
        job.sql(name, f"SELECT time_bucket(INTERVAL 1 {width}, ts) AS ts, sum(value) AS n FROM readings GROUP BY ALL")
    register_job(stack.lake, job)
    write_old_and_new(stack)
    stack.process.run_once()
    before = read_messages(stack)

    list(iter(Maintenance(stack.lake, {"readings": 10 * DAY_S}).step, None))
    assert stack.lake.snapshot().rows("readings") == 1
    stack.process.run_once()
    assert (len(before), read_messages(stack)) == (2, before)
    assert "of the view yearly: retention deletes rows of readings" in list_warnings(stack)
    assert "of the view made" not in list_warnings(stack)


@pytest.mark.extended
def test_table_that_is_built_again_after_expiry_deletes_only_erased_results(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT)
    job = build_job(
        made="SELECT device, time_bucket(INTERVAL 1 DAY, ts) AS ts, sum(value) AS n FROM readings GROUP BY ALL"
    )
    write_old_and_new(stack)
    register_job(stack.lake, job)
    refresh(stack.lake, datetime_to_us(NOW))
    stack.process.run_once()

    delete_job(stack.lake, job.name, data=True)
    list(iter(Maintenance(stack.lake, {"readings": 10 * DAY_S}).step, None))
    register_job(stack.lake, job)
    stack.process.run_once()
    refresh(stack.lake, datetime_to_us(NOW))
    stack.process.run_once()
    assert stack.lake.snapshot().rows("made") == 1
    assert len(read_messages(stack)) == 3

    erase_device(stack.lake, "b", SystemClock())
    restart(stack)
    stack.process.close()
    assert read_copy(stack, "n") == [1, 3]
