"""A receiver gets every copy of a row, and ends with the value that the table has."""

from dataclasses import replace

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater_server.alarms.exports import destination_export, unsent_rows
from edgewater_server.alarms.exports.export_source import open_source
from edgewater_server.alarms.exports.row_queries import format_row_hash
from lake.user_transactions.transaction import transact
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import (
    EXPORT,
    NOW,
    list_sent,
    read_messages,
    restart,
    write,
)
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.wait import DEADLINE_S


def list_ids(stack):
    return [message["id"] for message in read_messages(stack) if message["row"] is not None]


def list_numbers(stack):
    return [int(row_id.partition("-")[2] or 1) for row_id in list_ids(stack)]


def set_stock(stack, *values, table="made"):
    """Replace the table's rows in one transaction."""

    def replace_rows(transaction):
        if table in stack.lake.snapshot().tables:
            transaction.delete(table, "true")
        transaction.append(table, pa.table({"ts": [NOW] * len(values), "stock": values}))

    transact(stack.lake, replace_rows, DEADLINE_S)


def test_equal_rows_are_numbered_across_files_queries_and_restarts(tmp_path, monkeypatch):
    monkeypatch.setattr(destination_export, "ROWS_MAX", 2)
    monkeypatch.setattr(unsent_rows, "_SCANS_AHEAD", 2)
    stack = AlarmSetup(tmp_path, EXPORT)
    write(stack, -1, -1, -1)
    write(stack, -1, -1, 1)
    for _ in range(3):
        stack.process.run_once()
    write(stack, -1)
    restart(stack, passes=2)

    assert list_sent(stack) == [-1, -1, -1, -1, -1, 1, -1]
    assert list_numbers(stack) == [1, 2, 3, 4, 5, 1, 6]


@pytest.mark.parametrize("table", ["made", "shown"])
def test_returning_row_gets_the_next_number(tmp_path, table):
    stack, job = AlarmSetup(tmp_path, EXPORT.replace("made", table)), Job("shop")
    job.sql("shown", "SELECT stock FROM made")
    register_job(stack.lake, job)
    for stock in (5, 8, 5, 8, 8):
        set_stock(stack, stock)
        stack.process.run_once()

    assert list_sent(stack, "stock") == [5, 8, 5, 8]
    assert list_numbers(stack) == [1, 1, 2, 2]


def test_only_the_copies_that_have_left_end(tmp_path):
    stack = AlarmSetup(tmp_path, EXPORT)
    for values in ((5, 5, 5), (5, 5, 8), (5, 5, 5, 8)):
        set_stock(stack, *values)
        stack.process.run_once()

    assert list_sent(stack, "stock") == [5, 5, 5, 8, 5]
    assert list_numbers(stack) == [1, 2, 3, 1, 4]


def test_end_is_stored_before_the_new_row_is_sent(tmp_path, monkeypatch):
    stack = AlarmSetup(tmp_path, EXPORT)
    set_stock(stack, 5)
    stack.process.run_once()
    restart(stack)
    set_stock(stack, 8)
    # The service dies before it has the outcome, and before any later commit.
    monkeypatch.setattr(stack.process._sender, "collect_outcomes", lambda *_: None)
    answers = []
    send_due = stack.process._sender.send_due

    def note_and_send(*arguments):
        answers.extend(stack.lake.snapshot().scan("edgewater_sent")["answer"].to_pylist())
        send_due(*arguments)

    monkeypatch.setattr(stack.process._sender, "send_due", note_and_send)
    stack.process.run_once()
    assert "ended" in answers

    set_stock(stack, 5)
    stack.process = stack.start_service()
    stack.process.run_once()
    assert list_sent(stack, "stock") == [5, 8, 5]


def test_exports_to_one_receiver_do_not_end_each_others_rows(tmp_path):
    exports = f'{EXPORT}where = "stock < 6"\n{EXPORT}where = "stock > 6"\n{EXPORT.replace("made", "other")}'
    stack = AlarmSetup(tmp_path, exports)
    set_stock(stack, 1, table="other")
    for values in ((5,), (5, 8), (4, 5, 8)):
        set_stock(stack, *values)
        stack.process.run_once()
    set_stock(stack, 1, 2, table="other")
    restart(stack, passes=2)

    assert sorted(list_sent(stack, "stock")) == [1, 2, 4, 5, 8]


def test_rows_of_an_earlier_release_are_not_repeated_when_their_table_comes_to_replace_rows(tmp_path, monkeypatch):
    stack = AlarmSetup(tmp_path, EXPORT)
    write(stack, -1)
    outcomes = f"SELECT {format_row_hash('made')} AS id, 'me' AS receiver, 'sent' AS answer FROM made edgewater_row"
    stack.lake.write({"edgewater_sent": stack.lake.snapshot().query(outcomes).arrow()})
    with monkeypatch.context() as patch:
        patch.setattr(unsent_rows, "open_source", lambda *arguments: replace(open_source(*arguments), can_end=False))
        stack.process.run_once()

    stack.lake.write({"made": pa.table({"ts": [NOW], "day": [0], "added": [1]})})  # The table is read again.
    stack.process.run_once()
    assert list_sent(stack) == [0]


def test_long_backlog_is_sent_whole_although_rows_arrive_before_and_within_it(tmp_path, monkeypatch):
    monkeypatch.setattr(destination_export, "ROWS_MAX", 4)
    monkeypatch.setattr(unsent_rows, "_SCANS_AHEAD", 1)
    stack = AlarmSetup(tmp_path, EXPORT)
    days = [*range(-12, 0), *[-7] * 5, None, 3]
    write(stack, *days)
    for _ in range(2):
        stack.process.run_once()
    assert list_sent(stack) == [-12, -11, -10, -9, -8, -7, -7, -7]

    write(stack, -12, -3)
    for _ in range(5):
        stack.process.run_once()
    assert sorted(list_sent(stack), key=str) == sorted([*days, -12, -3], key=str)
