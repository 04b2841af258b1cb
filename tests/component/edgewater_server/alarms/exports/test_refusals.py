"""Rows that a receiver refuses are reported, and the commands in the warning send them once or give them up."""

import json
import re
import shlex
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.cli.main import main
from edgewater.errors import RetryError
from edgewater_server.alarms import saved_state
from edgewater_server.alarms.delivery import retries
from edgewater_server.alarms.exports import refusals
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.cases import as_extended
from tests.support.services.receivers import web_server

NOW = datetime.now(UTC)
STORE = """
def store(messages):
    with open({file!r}, "a") as file:
        file.writelines([f"{{message['row'][{column!r}]}} " for message in messages])
"""


@pytest.fixture(autouse=True)
def _no_pauses(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))
    monkeypatch.setattr(saved_state, "_REFUSAL_SAVE_INTERVAL_S", -1.0)


@pytest.fixture
def erp():
    with web_server() as server:
        yield server


def start(folder, *servers, table="made", where="true"):
    addresses = json.dumps([f"http://{server.address}/" for server in servers])
    export = f'[[results]]\ntable = "{table}"\nwhere = "{where}"\nto = "erp"\n'
    return AlarmSetup(folder, f"{export}[to.erp]\nhttp = {addresses}\n")


def write(stack, *ages_days):
    times = [NOW - timedelta(days=days) for days in ages_days]
    stack.lake.write({"made": pa.table({"ts": times, "age": ages_days})})


def answer_with(server, *statuses):
    server.responses = [(status, {}) for status in statuses]


def take_received(server):
    requests, server.requests = server.requests, []
    return [json.loads(request.body)["row"]["age"] for request in requests]


def edit(stack, old, new):
    stack.file.write_text(stack.file.read_text().replace(old, new))


def run(stack):
    """Run two passes, and return the warnings and the problems."""
    for _ in range(2):
        stack.process.run_once()
    status = stack.process.get_status_fields()
    assert all(notice["level"] == "warning" for notice in status["notices"])
    return "\n".join([*(notice["text"] for notice in status["notices"]), status["waiting_for"]]).strip()


def restart(stack):
    stack.process.close()
    stack.process = stack.start_service()
    return run(stack)


def follow(warning, *, discard=False):
    repair, dismissal = re.findall(r"`edgewater (.*?)`", warning)
    assert main([*shlex.split(dismissal if discard else repair), "--dir", "lake"]) == 0


@pytest.mark.parametrize(
    ("status", "table", "where", "is_running"),
    [
        (400, "made", "true", True),
        (422, "made", "true", False),
        *as_extended((400, "made", "age IN (SELECT age FROM made)", True), (400, "ages", "true", True)),
    ],
)
def test_resend_sends_exactly_the_refused_rows_once(tmp_path, erp, status, table, where, is_running, capsys):
    stack, job = start(tmp_path, erp, table=table, where=where), Job("plant")
    write(stack, 3, 2, 1)
    job.sql("ages", "SELECT age FROM made")
    register_job(stack.lake, job)
    answer_with(erp, status, 200, status)
    warning = run(stack)
    assert warning.startswith(f"[to.erp] has refused 2 exported rows (refused with {status})")
    assert sorted(take_received(erp)) == [1, 2, 3]

    if not is_running:
        stack.process.close()
        stack.process = stack.start_service()
    follow(warning)
    assert "sends 2 rows to [to.erp] again" in capsys.readouterr().out
    assert run(stack) == ""
    assert sorted(take_received(erp)) == [1, 3]

    follow(warning)
    assert "has no refused rows" in capsys.readouterr().out
    assert (restart(stack), take_received(erp)) == ("", [])


def test_corrected_address_gets_the_refused_rows_only_on_request(tmp_path, erp):
    with web_server() as wrong:
        stack = start(tmp_path, wrong)
        write(stack, 3, 2)
        answer_with(wrong, 200, 400)
        warning = run(stack)

    edit(stack, wrong.address, erp.address)
    write(stack, 1)
    assert run(stack) == restart(stack) == warning
    assert take_received(erp) == [1]

    follow(warning)
    assert (run(stack), take_received(erp)) == ("", [2])


def test_resend_spares_the_address_that_has_accepted_a_row(tmp_path, erp):
    with web_server() as strict:
        stack = start(tmp_path, erp, strict)
        write(stack, 2, 1)
        answer_with(strict, 400, 200, 400)
        warning = run(stack)
        assert f"refused 1 exported row at http://{strict.address} " in warning

        follow(warning)
        assert run(stack) == warning
        follow(warning)
        assert run(stack) == ""
        assert (take_received(erp), take_received(strict)) == ([2, 1], [2, 1, 2, 2])


def test_discarded_rows_are_never_sent_and_later_refusals_are_counted_alone(tmp_path, erp):
    stack = start(tmp_path, erp)
    write(stack, 3, 2)
    answer_with(erp, 400, 400, 400)
    follow(run(stack), discard=True)
    assert run(stack) == restart(stack) == ""

    write(stack, 1)
    warning = run(stack)
    assert "refused 1 exported row " in warning
    follow(warning)
    assert (run(stack), take_received(erp)) == ("", [3, 2, 1, 1])


def test_refusals_of_another_receiver_stay_until_its_export_is_removed(tmp_path, erp):
    stack = start(tmp_path, erp)
    edit(stack, 'to = "erp"\n', f'to = ["erp", "my shop"]\n[to."my shop"]\nhttp = "http://{erp.address}/shop"\n')
    write(stack, 1)
    answer_with(erp, 400, 400)
    of_erp, of_shop = run(stack).splitlines()

    follow(of_shop)
    assert run(stack) == of_erp
    assert [request.path for request in erp.requests[2:]] == ["/shop"]
    edit(stack, '["erp", ', "[")
    assert run(stack) == ""


def test_resend_says_how_many_rows_retention_has_deleted(tmp_path, erp, capsys):
    stack = start(tmp_path, erp)
    write(stack, 9)
    write(stack, 1)
    answer_with(erp, 400, 400)
    warning = run(stack)
    assert any("expired" in step for step in list(iter(Maintenance(stack.lake, {"made": 5 * 86_400}).step, None)))

    follow(warning)
    output = capsys.readouterr()
    assert "sends 1 row to" in output.out
    assert "1 refused row cannot be sent again" in output.err
    assert (run(stack), take_received(erp)) == ("", [9, 1, 1])


@pytest.mark.parametrize(("discard", "has_count"), [(False, False), (True, False), (False, True)])
def test_refusals_that_an_earlier_release_has_stored_are_handled(tmp_path, erp, discard, has_count):
    stack = start(tmp_path, erp)
    if has_count:
        write(stack, 3)
        run(stack)
        assert take_received(erp) == [3]
    stack.process.close()
    write(stack, 2, 1)
    outcomes = """SELECT md5('made' || json_merge_patch('{}', to_json(r))) AS id, 'erp' AS receiver,
        if(age = 1, 'sent', 'refused with 422') AS answer FROM made r WHERE age < 3"""
    stack.lake.write({"edgewater_sent": stack.lake.snapshot().query(outcomes).arrow()})

    warning = restart(stack)
    assert "refused 1 exported row (refused with 422)" in warning
    follow(warning, discard=discard)
    assert run(stack) == restart(stack) == ""
    assert take_received(erp) == ([] if discard else [2])


def test_count_needs_no_scan_after_new_rows_a_compaction_or_a_crash(tmp_path, erp, monkeypatch):
    monkeypatch.setattr(refusals, "_count_refusals", lambda *_: pytest.fail("the table was scanned"))
    stack = start(tmp_path, erp)
    for age in range(1, 10):
        answer_with(erp, 400)
        write(stack, age)
        run(stack)

    files = stack.lake.snapshot().files("edgewater_sent")
    list(iter(Maintenance(stack.lake).step, None))
    assert len(stack.lake.snapshot().files("edgewater_sent")) < len(files)
    stack.process = stack.start_service()
    assert "refused 9 exported rows" in run(stack)


def test_refusal_whose_commit_fails_is_counted_once(tmp_path, erp, monkeypatch):
    def fail(*_):
        raise RetryError("the disk is full")

    stack = start(tmp_path, erp)
    run(stack)
    write(stack, 1)
    answer_with(erp, 400, 400)
    with monkeypatch.context() as patch:
        patch.setattr(stack.lake, "commit", fail)
        with pytest.raises(RetryError):
            stack.process.run_once()

    stack.process = stack.start_service()
    assert "refused 1 exported row " in run(stack)


def test_rows_that_got_404_are_a_problem_and_arrive_after_the_correction(tmp_path, erp):
    with web_server() as wrong:
        stack = start(tmp_path, wrong)
        write(stack, 2, 1)
        answer_with(wrong, *[404] * 10)
        assert run(stack) == "[to.erp]: HTTP status 404"

    edit(stack, wrong.address, erp.address)
    assert (run(stack), take_received(erp)) == ("", [2, 1])


def test_raising_python_receiver_is_a_problem_and_gets_its_rows_after_the_correction(tmp_path):
    stored, program = tmp_path / "stored", tmp_path / "store.py"
    program.write_text(STORE.format(file=str(stored), column="agee"))
    stack = AlarmSetup(tmp_path, '[[results]]\ntable = "made"\nto = "db"\n[to.db]\npython = "store.py:store"\n')
    write(stack, 2, 1)
    assert "KeyError: 'agee'" in run(stack)

    program.write_text(STORE.format(file=str(stored), column="age"))
    stack.file.write_text(stack.file.read_text() + "\n")
    assert (run(stack), stored.read_text()) == ("", "2 1 ")


def test_where_with_a_missing_column_is_a_problem_and_loses_no_row(tmp_path, erp):
    stack = start(tmp_path, erp, where="agee > 1")
    write(stack, 3, 2, 1)
    problem = "results of made for [to.erp]: the query failed: there is no column agee; did you mean age?"
    assert run(stack) == restart(stack) == problem

    edit(stack, "agee", "age")
    assert (run(stack), take_received(erp)) == ("", [3, 2])


def test_misspelled_receiver_is_an_error(tmp_path, erp, capsys):
    start(tmp_path, erp)
    assert main(["alarms", "resend", "erp", "--dir", "lake"]) == 0
    assert main(["alarms", "resend", "erpp", "--dir", "lake"]) != 0
    assert "did you mean erp?" in capsys.readouterr().err
