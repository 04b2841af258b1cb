"""The controls' tables, their views and people's requests, on a real lake."""

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from edgewater.errors import RejectError
from edgewater_server.alarms.controls import tables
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
from edgewater_server.alarms.controls.views import describe_control, list_controls
from lake.commits import open_commits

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
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({CONTROLS: tables.build_control_rows([PUMP, HEATING], NOON, DECLARATIONS)})
        yield lake


def store(commits, *targets, declarations=None):
    commits.write({CONTROLS: tables.build_control_rows(targets, NOON + timedelta(seconds=1), declarations)})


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
        return [describe_control(view, NOON, UTC, limited=limited) for limited in (False, True)]

    rest = "until 16:00. Reported off, 3 min ago. Waiting for confirmation."
    assert describe() == [f"Wanted on, by anna {rest}", f"Wanted on, by hand {rest}"]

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
    marks = [tables.read_restore_mark(commits)]
    for _ in range(2):
        tables.mark_restored(commits)
        marks.append(tables.read_restore_mark(commits))

    assert 0 == marks[0] < marks[1] < marks[2]
