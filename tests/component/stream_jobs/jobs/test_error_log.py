"""Tests for what the author of a step finds in the log after a mistake."""

from collections import Counter, deque

import pytest

from edgewater import Job
from edgewater.system.clock import ManualClock
from edgewater.testing import JobKit
from stream_jobs.jobs.error_log import StepError, ThrottledErrorLog
from stream_jobs.jobs.state_fields import StateFields


def test_kit_logs_the_cause_before_its_consequences_and_each_only_once(caplog):
    job = Job("visits")

    @job.step(stream="events", table="visits", key="device", state={"card": None})
    def visit(row, state):
        if row["kind"] == "start":
            state["card"] = row["crad"]
        return {"card": state["card"].upper()}

    kit = JobKit(job)
    kit.feed("events", [{"kind": "start", "card": "u1"}, {"kind": "stop"}, {"kind": "stop"}])
    assert len(kit.dead_letters) == 3
    kit.advance("1 min")
    assert len(kit.dead_letters) == 3

    cause, consequence = (message.splitlines() for message in caplog.messages)
    assert cause[0].startswith("step visit: KeyError: 'crad'")
    assert not cause[0].endswith("times)")
    assert '"card":"u1"' in cause[1]
    assert '    state["card"] = row["crad"]' in cause
    assert consequence[0].startswith("step visit: AttributeError")
    assert consequence[0].endswith("(2 times)")


@pytest.mark.parametrize("stored", [False, True])
def test_kit_logs_every_distinct_error_of_a_step_that_gets_batches(stored, caplog):
    job = Job("codes")

    @job.step(stream="events", table="codes", stored=stored)
    def look_up(rows):
        raise KeyError(rows["code"][0].as_py())

    kit = JobKit(job)
    kit.feed("events", [{"code": seq % 12, "seq": seq} for seq in range(24)])

    assert len(kit.dead_letters) == 24
    errors = [message.partition(" (")[0] for message in caplog.messages]
    assert errors == [f"step look_up: KeyError: {code}" for code in range(12)]
    assert caplog.text.count("Traceback") == 10


def test_running_job_logs_the_first_distinct_errors_of_each_interval(caplog):
    clock = ManualClock(0)
    log = ThrottledErrorLog(clock)

    log.write([StepError(message) for message in "abb"])
    log.write([StepError(message) for message in "abcde"])
    clock.advance(10)
    log.write([StepError("a")])

    assert caplog.messages == ["a", "b (2 times)", "c", "a"]


@pytest.mark.parametrize(
    "value",
    [(1, 2), (), [1, (2,)], {"a": [(1,)]}, deque([(1, 2)]), [[1, 2]], {(1, (2,))}, {(1, 2): [3]}, Counter([(1, 2)])],
    ids=repr,
)
def test_tuple_is_reported_exactly_if_the_next_row_gets_an_unequal_value(value, caplog):
    _, state = StateFields({"place": None}, "move").store({"place": value})

    assert ("has a tuple" in caplog.text) == (state["place"] != value)


@pytest.mark.filterwarnings("error")
def test_each_kit_logs_a_tuple_once_for_each_field(caplog):
    job = Job("moves")

    @job.step(stream="positions", table="moves", key="device", state={"place": None, "home": (0, 0)})
    def move(row, state):
        state["place"] = (row["aisle"], 7)

    for _ in range(2):
        caplog.clear()
        kit = JobKit(job)
        kit.feed("positions", [{"aisle": 1, "device": device} for device in "aabb"])
        assert kit.dead_letters == []
        kit.advance("1 min")

        assert kit.dead_letters == []
        subjects = [message.partition(" has a tuple")[0] for message in caplog.messages]
        assert subjects == ["step move: state['place']", "step move: state['home']"]
