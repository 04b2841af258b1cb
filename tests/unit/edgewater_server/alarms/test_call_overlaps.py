"""Alarms that share a function, and outages. The tests judge the relays, with and without a restart at every step."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater_server.alarms.calls import held_calls
from edgewater_server.alarms.calls.attempt import RunResult
from edgewater_server.alarms.calls.table import build_call_rows, load_relevant_calls
from edgewater_server.alarms.tracking.table import CALLS
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from edgewater_server.operations.check.call_receivers import describe_competing_calls
from lake.commits import open_commits
from tests.support.fakes.called_plant import BROKEN, DONE, OFFLINE, SAFE, UNKNOWN, VALVE, Plant

REPEAT = "repeat_after_restart = true\n"
with_restarts = pytest.mark.parametrize("board", [False, True], ids=["running", "restarting"], indirect=True)


def receiver(name: str, start: str, end: str = "", more: str = "") -> str:
    return f'[to.{name}]\ncall = "valve"\nstart = {{ {start} }}\n' + (f"end = {{ {end} }}\n" if end else "") + more


PUMPS = "".join(receiver(name, f"{name} = 1", f"{name} = 0") for name in ("north", "south")) + VALVE
GAS = receiver("hot", "gas = 0", "gas = 50", REPEAT) + receiver("cold", "gas = 100", "gas = 60", REPEAT) + VALVE


class Board:
    """A function that sets the relays which its arguments name. It fails the test on an end during an alarm."""

    def __init__(self, plant: Plant, *, restarts: bool) -> None:
        self.plant = plant
        self.restarts = restarts
        self.relays: dict[str, int] = {}
        self.is_online = True
        self.failing = ""
        self._open: dict[str, AlarmRecord] = {}

    def start(self, name: str, kind: str = "silence") -> None:
        self._open[name] = self.plant.start_alarm(told=name, kind=kind)
        self.run()

    def end(self, name: str, ago_s: float = 0) -> None:
        self.plant.end_alarm(self._open.pop(name), ago_s)
        self.run()

    def run(self, seconds: int = 0) -> None:
        self._answer()
        for _ in range(seconds // 5):
            self.plant.run(after_s=5)
            self._answer()

    def _answer(self) -> None:
        plant = self.plant
        for check in plant.checks:
            check.result = check.result or (RunResult("a") if self.is_online else RunResult(error="offline"))
        plant.run()
        while plant.attempts and (attempt := plant.attempts[-1]).result is None:
            assert not (self._open and " end " in attempt.alarm)
            if not self.is_online or attempt.arguments == self.failing:
                attempt.finish(BROKEN if self.is_online else OFFLINE)
            else:
                self.relays |= json.loads(attempt.arguments)
                attempt.finish(DONE._replace(run="a"))
            self._store_result()

    def _store_result(self) -> None:
        plant = self.plant
        # A restart ends the backoff, so one after each failure would never let this loop end.
        if self.restarts and plant.attempts[-1].result.outcome == "done":
            plant.clock.advance(0.001)
            plant.queue.collect_results(plant.now)
            plant.save()
            plant.restart()
        plant.run()

    def restart(self) -> None:
        if self.restarts:
            self.plant.restart()


@pytest.fixture
def board(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Board]:
    with open_commits(tmp_path / "lake", create=True) as lake:
        board = Board(Plant(tmp_path, lake), restarts=getattr(request, "param", False))
        board.plant.configure(PUMPS + SAFE)
        yield board


def overlap_pumps(board: Board, kind: str = "silence") -> None:
    board.start("north", kind)
    board.start("south", kind)
    board.end("north")
    board.restart()
    assert board.relays == {"north": 1, "south": 1}


@with_restarts
def test_both_pumps_stop_after_the_last_alarm_however_long_it_lasts(board: Board) -> None:
    overlap_pumps(board)
    board.plant.clock.advance(86_400)
    board.restart()
    board.end("south")
    assert board.relays == {"north": 0, "south": 0}
    assert board.plant.sent[2:] == ['{"north": 0}', '{"south": 0}']


def test_end_is_not_held_without_a_safe_rule(board: Board) -> None:
    board.plant.configure(PUMPS)
    overlap_pumps(board)
    board.end("south")
    assert board.relays == {"north": 1, "south": 0}


@with_restarts
def test_released_ends_are_held_again_by_a_new_alarm_whose_start_never_runs(board: Board) -> None:
    overlap_pumps(board)
    board.failing = '{"south": 0}'
    board.end("south")
    board.is_online, board.failing = False, ""
    board.start("valve")
    board.plant.run(after_s=100)
    board.restart()
    board.is_online = True
    board.run(10)
    assert board.relays == {"north": 0, "south": 1}
    board.end("valve")
    assert (board.relays["north"], board.relays["south"]) == (0, 0)


def test_equal_ends_are_called_once_and_the_last_alarm_has_the_last_word(board: Board) -> None:
    board.plant.configure(GAS.replace(REPEAT, "") + SAFE)
    board.start("cold")
    for _ in range(2):
        board.start("hot")
        board.end("hot")
    board.start("hot")
    board.end("cold")
    board.end("hot")
    assert board.plant.sent[4:] == ['{"gas": 60}', '{"gas": 50}']


def test_failing_end_makes_way_for_the_next_and_stays_reported(board: Board) -> None:
    overlap_pumps(board)
    board.failing = '{"north": 0}'
    board.end("south")
    board.run(20)
    assert board.relays == {"north": 1, "south": 0}
    assert [*board.plant.queue.describe_failures()] == ["north"]
    assert board.plant.queue.failures.succeeded == {"south"}


def test_released_ends_expire_and_stay_unsent(board: Board) -> None:
    overlap_pumps(board)
    board.is_online = False
    board.end("south")
    board.plant.run(after_s=60)
    board.is_online = True
    board.run(30)
    assert board.relays == {"north": 1, "south": 1}
    assert board.plant.rows[3]["detail"].endswith("the call was given up after 60 s, the receiver's expires")


def test_held_end_waits_while_the_last_alarm_has_ended_only_in_a_backlog(board: Board) -> None:
    overlap_pumps(board, "limit")
    board.plant.clock.advance(3600)
    board.end("south", ago_s=600)
    assert board.relays == {"north": 1, "south": 1}
    board.plant.receive_reading()
    board.run()
    assert board.relays == {"north": 0, "south": 0}


def test_oldest_end_beyond_the_limit_is_reported(board: Board, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_calls, "HELD_MAX", 1)
    overlap_pumps(board)
    board.start("valve")
    board.end("valve")
    assert "more than 1 different ends" in board.plant.queue.describe_failures()["north"]


@with_restarts
def test_valve_returns_to_the_value_of_the_alarm_that_is_still_open(board: Board) -> None:
    board.plant.configure(GAS + SAFE)
    board.start("hot")
    for _ in range(2):
        board.start("cold")
        assert board.relays == {"gas": 100}
        board.is_online = False
        board.end("cold")
        board.restart()
        board.is_online = True
        board.run(10)
        assert board.relays == {"gas": 0}
    board.run(30)
    assert len(board.plant.sent) == 5


def test_waiting_start_of_an_ended_alarm_does_not_replace_that_of_an_open_one(board: Board) -> None:
    board.plant.configure(GAS + SAFE)
    board.start("hot")
    board.is_online = False
    board.start("cold")
    board.end("cold")
    board.is_online = True
    board.run(5)
    assert board.relays == {"gas": 0}


@pytest.mark.parametrize(("key", "relays"), [(REPEAT, {"open": 0}), ("", {})])
@pytest.mark.parametrize("result", [OFFLINE, UNKNOWN])
def test_start_that_expired_is_made_up_for_only_on_request_and_with_a_fresh_reading(
    board: Board, key: str, relays: dict[str, int], result: object
) -> None:
    plant = board.plant
    plant.configure(VALVE + key + SAFE)
    plant.start_alarm()
    plant.respond(result)
    plant.run(after_s=3600)
    plant.restart()
    board.run(20)
    assert board.relays == {}
    assert bool(plant.warnings) == bool(key)
    plant.receive_reading()
    board.run(20)
    assert (board.relays, plant.warnings) == (relays, [])


def test_rows_of_release_0_7_get_their_ends_and_a_held_row_is_finished_for_it(board: Board, tmp_path: Path) -> None:
    plant = board.plant
    board.start("north")
    board.start("south")
    plant.reload()
    records, _ = load_relevant_calls(plant.lake.snapshot(), plant.now)

    with open_commits(tmp_path / "old", create=True) as plant.lake:
        plant.lake.write({CALLS: build_call_rows(records, plant.now).drop_columns(["held", "owed", "outdated"])})
        plant.restart()
        board.end("north")
        assert plant.rows[3]["finished_at"] is not None
        assert not plant.rows[3]["repeating"]
        plant.restart()
        board.end("south")
    assert board.relays == {"north": 0, "south": 0}


def test_held_end_is_forgotten_if_release_0_7_has_ended_the_last_alarm(board: Board) -> None:
    overlap_pumps(board)
    board._open.pop("south").until = board.plant.now
    board.plant.restart()
    board.start("valve")
    board.end("valve")
    assert board.relays == {"north": 1, "south": 1, "open": 100}


@pytest.mark.parametrize("edited", [VALVE + 'device = "plc"\n', '[to.valve]\nfile = "alarms.jsonl"\n'])
def test_end_that_is_lost_with_its_receiver_is_a_warning_until_an_hour_after_the_alarm(
    board: Board, edited: str
) -> None:
    plant = board.plant
    board.start("valve")
    plant.configure(edited + SAFE)
    [warning] = plant.warnings
    assert warning.startswith("boiler-1: valve gets no end call for alarm 1 (hot), because [to.valve] was removed")
    board.end("valve")
    plant.restart()
    assert (board.relays, plant.warnings) == ({"open": 0}, [warning])
    plant.run(after_s=3600)
    assert plant.warnings == []


OTHER_RULE = '[[alarms]]\nname = "other"\nsilent = "1m"\nto = "{}"\n'


@pytest.mark.parametrize(
    ("text", "is_warned"),
    [
        (VALVE + receiver("b", "open = 0", "open = 100") + OTHER_RULE.format("b"), False),
        (VALVE + receiver("b", "open = 5", "open = 100") + OTHER_RULE.format("b"), True),
        (VALVE + receiver("b", "open = 0") + OTHER_RULE.format("b"), True),
        (VALVE + 'device = "x"\n' + receiver("b", "open = 5", more='device = "y"\n') + OTHER_RULE.format("b"), False),
        (receiver("valve", 'why = "{alarm}"'), False),
        (receiver("valve", 'why = "{alarm}"') + OTHER_RULE.format("valve"), True),
        (receiver("valve", 'by = "{device}"') + OTHER_RULE.format("valve"), False),
        (receiver("valve", 'by = "{device}"', more='device = "plc"\n'), True),
    ],
)
def test_check_recommends_controls_if_calls_can_differ(board: Board, text: str, is_warned: bool) -> None:
    board.plant.configure(text)
    warnings = describe_competing_calls(board.plant.folder / "edgewater.toml", board.plant.rules)
    assert ["[controls.NAME]" in warning for warning in warnings] == [True] * is_warned
