"""The controls' tables, their views and people's requests, on a real lake."""

import json
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest
from msgspec.structs import replace

import lake
from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater_server.alarms.controls import requests, tables
from edgewater_server.alarms.controls.requests import submit_request, wait_for_verdict
from edgewater_server.alarms.controls.tables import (
    CONTROL_REQUESTS,
    CONTROLS,
    Declaration,
    Source,
    State,
    TargetRecord,
    Verdict,
)
from edgewater_server.alarms.controls.views import describe_control, limit_view, list_controls
from edgewater_server.alarms.saved_state import mark_restored, read_restore_mark
from lake.commits import open_commits
from lake.devices.erasure import erase_device
from lake.doctor.stream_tables import find_stream_conflicts
from lake.refresh.dropping import drop_table
from tests.support.data.backups import run_command

NOON = datetime(2026, 5, 1, 12, tzinfo=UTC)
DECLARATIONS = {
    "pump": Declaration(name="pump", device="well", default="off", users=("anna",)),
    "heating": Declaration(name="heating", device="radiator-*", range=(5, 25)),
}
PUMP = TargetRecord(
    control="pump",
    device="well",
    revision=3,
    state=State.WAITING,
    wanted="on",
    source=Source.USER,
    user="anna",
    hand="on",
    hand_until=NOON + timedelta(hours=4),
    reported="off",
    reported_at=NOON - timedelta(minutes=3),
)
HEATING = TargetRecord(control="heating", device="radiator-1", wanted=21.123456789, source=Source.USER, user="bo")


@pytest.fixture
def commits(tmp_path):
    with open_commits(tmp_path / "lake", create=True) as handle:
        handle.write({CONTROLS: tables.build_control_rows([PUMP, HEATING], NOON, DECLARATIONS)})
        yield handle


def store(commits, *targets, declarations=None):
    # Of two rows with the same time, either may win.
    changed_at = NOON + timedelta(seconds=commits.snapshot().rows(CONTROLS))
    commits.write({CONTROLS: tables.build_control_rows(targets, changed_at, declarations)})


def submit(commits, value, control="pump", **changes):
    (view,) = list_controls(commits.snapshot(), control=control)
    fields = {"user": "anna", "request_id": "a1", "revision": 3, "shown_at": datetime.now(UTC)}
    return submit_request(commits, view, value, **fields | changes)


def test_later_rows_clear_values_and_times_and_withdraw_a_declaration(commits):
    assert tables.load_controls(commits.snapshot()) == (DECLARATIONS, [HEATING, PUMP])

    cleared = TargetRecord(control="pump", device="well")
    store(commits, cleared, declarations={"heating": None})

    assert tables.load_controls(commits.snapshot()) == ({"pump": DECLARATIONS["pump"]}, [HEATING, cleared])
    assert [view.control for view in list_controls(commits.snapshot())] == ["pump"]


def test_a_limited_viewer_reads_no_user_and_no_rule_of_another_device(commits):
    def describe():
        (view,) = list_controls(commits.snapshot(), device="well")
        return [describe_control(shown, NOON, UTC) for shown in (view, limit_view(view))]

    text = "Reported off since 11:57. Wanted on, by {} until 16:00. Waiting for confirmation."
    assert describe() == [text.format("anna"), text.format("hand")]

    store(commits, replace(PUMP, unreported_since_s=1.0))
    assert describe()[0].startswith("Unknown, last reported off. Wanted on")

    store(commits, replace(PUMP, source=Source.FORCE, rule="low", rule_device="tank", state=State.SENT, reported=None))
    assert describe() == [
        'Wanted on, forced by the alarm "low" of tank. Sent.',
        "Wanted on, forced by an alarm. Sent.",
    ]


def test_a_retry_of_a_request_gets_the_first_verdict_and_is_not_judged_again(commits):
    request = submit(commits, "on")
    assert tables.load_pending_requests(commits.snapshot()) == [request]
    assert wait_for_verdict(commits, request, 0).verdict is None

    judged = replace(request, verdict=Verdict.ACCEPTED, reason="", judged_at=NOON)
    commits.write({CONTROL_REQUESTS: tables.build_request_rows([judged])})
    raced = replace(request, made_at=request.made_at + timedelta(seconds=1))
    commits.write({CONTROL_REQUESTS: tables.build_request_rows([raced])})

    assert submit(commits, "on") == wait_for_verdict(commits, request) == judged
    assert tables.load_pending_requests(commits.snapshot()) == []
    with pytest.raises(RejectError, match="another request already has the id"):
        submit(commits, "off")


def test_an_invalid_request_is_not_stored(commits):
    for value in (True, "nan", "inf", 25.1, 10**400, "on", None, [21]):
        with pytest.raises(RejectError, match="a number from 5 to 25"):
            submit(commits, value, "heating")
    for value in (True, 1, "ON"):
        with pytest.raises(RejectError, match="is a switch"):
            submit(commits, value)
    for changes in ({"request_id": ""}, {"revision": 2**63}, {"shown_at": datetime(2999, 1, 1, tzinfo=UTC)}):
        with pytest.raises(RejectError):
            submit(commits, "on", **changes)

    assert CONTROL_REQUESTS not in commits.snapshot().tables


def test_each_restore_raises_the_mark(commits):
    marks = [read_restore_mark(commits)]
    for _ in range(2):
        mark_restored(commits)
        marks.append(read_restore_mark(commits))

    assert 0 == marks[0] < marks[1] < marks[2]


def test_users_can_neither_add_nor_delete_rows(commits, tmp_path, capsys):
    request = tables.build_request_rows([submit(commits, "off")])
    (tmp_path / "rows.csv").write_text("control,device\npump,well\n")

    with lake.open(commits.location) as opened:
        with pytest.raises(RejectError, match="Edgewater's own"):
            opened.commit({CONTROL_REQUESTS: request})
        for table in (CONTROLS, CONTROL_REQUESTS):
            with pytest.raises(RejectError, match="Edgewater's own"), opened.transaction() as transaction:
                transaction.overwrite(table, request)
            with pytest.raises(RejectError, match="Edgewater's own"), opened.transaction() as transaction:
                transaction.delete(table, "device = 'well'")
            for arguments in (("load", table, tmp_path / "rows.csv"), ("drop", table, "--yes")):
                with pytest.raises(RejectError, match="Edgewater's own"):
                    run_command(capsys, "lake", *arguments, "--dir", commits.location)


def test_a_table_from_before_its_name_was_reserved_is_not_obeyed_and_can_be_dropped(commits):
    row = {"id": "x", "control": "pump", "device": "well", "value": "on", "user": "anna"}
    commits.write({CONTROL_REQUESTS: pa.Table.from_pylist([row])})

    assert tables.load_pending_requests(commits.snapshot()) == []
    with pytest.raises(RetryError, match=f"edgewater lake drop {CONTROL_REQUESTS}"):
        submit(commits, "on")
    (conflict,) = find_stream_conflicts(commits.snapshot())
    assert f"edgewater lake drop {CONTROL_REQUESTS}" in conflict.fix

    drop_table(commits, CONTROL_REQUESTS)
    request = submit(commits, "on")
    assert tables.load_pending_requests(commits.snapshot()) == [request]
    assert find_stream_conflicts(commits.snapshot()) == []


def test_erasure_removes_a_device_with_its_requests_and_keeps_the_declarations(commits):
    submit(commits, "on")
    kept = submit(commits, 20, "heating", request_id="b2")

    erase_device(commits, "well", commits.clock)

    assert tables.load_controls(commits.snapshot()) == (DECLARATIONS, [HEATING])
    assert tables.load_pending_requests(commits.snapshot()) == [kept]


def test_old_requests_expire_without_a_setting_and_changes_of_a_target_can_be_merged(commits):
    old = replace(submit(commits, "on"), id="old", shown_at=datetime.now(UTC) - timedelta(days=366))
    commits.write({CONTROL_REQUESTS: tables.build_request_rows([old])})
    commits.close()

    with lake.open(commits.location) as opened:
        opened.maintain()

    assert [request.id for request in tables.load_pending_requests(commits.snapshot())] == ["a1"]
    rows = tables.build_control_rows([HEATING], NOON, {"pump": None})
    assert [name for name in rows.column_names if rows[name].null_count] == []


@pytest.mark.parametrize(
    ("verdict", "error"), [(Verdict.ACCEPTED, ""), (Verdict.REFUSED, "refused: too old"), (None, "did not answer")]
)
def test_command_stores_the_user_and_reports_the_verdict(commits, capsys, monkeypatch, verdict, error):
    def judge_then_wait(handle, request, timeout_s):
        if verdict:
            judged = replace(request, verdict=verdict, reason="too old", judged_at=NOON)
            handle.write({CONTROL_REQUESTS: tables.build_request_rows([judged])})
        return wait_for_verdict(handle, request, 0)

    monkeypatch.setattr(requests, "wait_for_verdict", judge_then_wait)
    monkeypatch.setenv("LOGNAME", "carla")
    commits.close()

    arguments = "controls", "set", "heating", "radiator-1", "21.5", "--dir", commits.location
    if error:
        with pytest.raises(EdgewaterError, match=error):
            run_command(capsys, *arguments)
    else:
        assert "21.5 is accepted" in run_command(capsys, *arguments).out

    stored = commits.snapshot().query(f"SELECT user, value FROM {CONTROL_REQUESTS}").dicts()
    assert stored == [{"user": "carla", "value": "21.5"}]


def test_command_lists_the_targets_and_guesses_no_device_of_a_pattern(commits, capsys):
    def run(*arguments):
        return run_command(capsys, "controls", "--dir", commits.location, *arguments)

    assert "Wanted on, by anna until" in run().out
    assert [item["wanted"] for item in json.loads(run("--json").out)] == [21.123456789, "on"]
    with pytest.raises(RejectError, match="name one of radiator-1"):
        run("set", "heating", "20")
    with pytest.raises(RejectError, match="the controls are heating, pump"):
        run("set", "fan", "on")
