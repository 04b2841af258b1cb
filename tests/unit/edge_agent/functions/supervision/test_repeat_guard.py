"""What the processes of a function that keeps failing may repeat, over hours of simulated time."""

import pytest

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.ipc_messages import Load, TopicInput
from edge_agent.functions.runner.restart_timing import RestartTiming
from edge_agent.functions.supervision.repeat_guard import ProcessEnd, RepeatGuard

NEVER = float("inf")
RETAINED = TopicInput("valve", b"open", 0, retained=True)
NEW = TopicInput("valve", b"open", 0)
ON_TOPIC = FunctionDeclaration(topic="valve", timeout_s=5)


def start(guard, declaration, now_s, *messages, once=False):
    """Start a process that handles `messages`, and return its side of the rules."""
    guard.record_start(now_s)
    guard.record_loaded(declaration.interval_s, now_s)
    load = Load(
        False, "f.py", "f", 1, 1, once=once, follows_failed_thread=guard.follows_failed_thread, keep_s=guard.keep_s
    )
    timing = RestartTiming(declaration, load, now_s)
    for message in messages:
        timing.record_message(message)
        guard.record_message(message)
    return timing


def end_for_thread(guard, failed_s, ended_s=0):
    guard.record_failed_thread(failed_s)
    guard.record_end(ProcessEnd.FAILED_THREAD, max(failed_s, ended_s))


@pytest.mark.parametrize("end", [ProcessEnd.OTHER, ProcessEnd.BETWEEN_CALLS])
def test_hourly_timer_that_always_hangs_gets_one_extra_call_an_hour(end):
    guard = RepeatGuard()
    calls_s = []
    now_s = 0
    for _ in range(6):
        start(guard, FunctionDeclaration(interval_s=3600), now_s)
        calls_s.append(now_s + guard.first_call_in_s)
        now_s = calls_s[-1] + 10
        guard.record_end(end, now_s)

    assert calls_s == [0, 10, 3610, 3620, 7220, 7230]


def test_process_that_ends_while_it_waits_neither_advances_nor_delays_the_call():
    guard = RepeatGuard()
    calls_due_s = []
    for now_s in (0, 10, 20, 1000, 3000):
        start(guard, FunctionDeclaration(interval_s=3600), now_s)
        calls_due_s.append(now_s + guard.first_call_in_s)
        guard.record_end(ProcessEnd.OTHER, now_s + 1)

    assert calls_due_s == [0, 10, 3610, 3610, 3610]


def test_timer_with_a_failed_thread_is_replaced_when_due_and_keeps_its_extra_call():
    guard = RepeatGuard()
    daily = FunctionDeclaration(interval_s=86_400, timeout_s=5)
    timing = start(guard, daily, 0)
    assert [timing.should_restart(now_s, 86_400, None) for now_s in (1, 86_399, 86_400)] == [False, False, True]
    end_for_thread(guard, 1, 86_400)

    start(guard, daily, 86_401)
    guard.record_end(ProcessEnd.OTHER, 86_406)
    start(guard, daily, 86_407)
    assert guard.first_call_in_s == 0


def test_second_failed_thread_keeps_the_process_until_a_new_message():
    guard = RepeatGuard()
    assert start(guard, ON_TOPIC, 0, RETAINED).should_restart(1, NEVER, None)
    end_for_thread(guard, 1)

    timing = start(guard, ON_TOPIC, 2, RETAINED)
    assert not timing.should_restart(3, NEVER, None)
    assert not timing.should_restart(9000, NEVER, RETAINED), "several retained messages would restart it in turn"
    assert timing.should_restart(9000, NEVER, NEW)

    end_for_thread(guard, 3, 9000)
    assert not start(guard, ON_TOPIC, 9001, NEW).should_restart(9002, NEVER, None), "the wait was not healthy"


def test_failed_thread_after_ten_healthy_minutes_counts_as_the_first():
    guard = RepeatGuard()
    for now_s in range(4):
        start(guard, ON_TOPIC, now_s, RETAINED)
        end_for_thread(guard, now_s)

    assert start(guard, ON_TOPIC, 10, RETAINED).should_restart(610, NEVER, None)
    end_for_thread(guard, 610)
    assert (guard.follows_failed_thread, guard.keep_s) == (True, 0)


@pytest.mark.parametrize(("message", "lifetimes_s"), [(RETAINED, [0, 0, 30, 60, 120, 240, 300]), (NEW, [0] * 7)])
def test_busy_topic_delays_restarts_only_if_they_repeat_retained_messages(message, lifetimes_s):
    guard = RepeatGuard()
    now_s = 0
    for expected_s in lifetimes_s:
        timing = start(guard, ON_TOPIC, now_s, message)
        lifetime_s = next(age_s for age_s in range(1000) if timing.should_restart(now_s + age_s, NEVER, NEW))
        assert lifetime_s == expected_s
        end_for_thread(guard, now_s, now_s + lifetime_s)
        now_s += lifetime_s


@pytest.mark.parametrize(
    "declaration", [ON_TOPIC, FunctionDeclaration(reads="air", timeout_s=5), FunctionDeclaration(continuous=True)]
)
def test_process_that_has_nothing_to_repeat_is_always_replaced_at_once(declaration):
    guard = RepeatGuard()
    for now_s in range(3):
        assert start(guard, declaration, now_s).should_restart(now_s, NEVER, None)
        end_for_thread(guard, now_s)

    assert not start(guard, declaration, 3, once=True).should_restart(3, NEVER, None)


@pytest.mark.parametrize(
    ("end", "lifetime_s", "left_out"),
    [(ProcessEnd.BETWEEN_CALLS, 599, {"valve"}), (ProcessEnd.BETWEEN_CALLS, 600, set()), (ProcessEnd.OTHER, 1, set())],
)
def test_retained_message_is_left_out_after_two_early_ends_between_calls(end, lifetime_s, left_out):
    guard = RepeatGuard()
    for now_s in (0, 1000):
        assert not guard.left_out_topics
        start(guard, ON_TOPIC, now_s, RETAINED)
        guard.record_end(end, now_s + lifetime_s)
    assert guard.left_out_topics == left_out

    start(guard, ON_TOPIC, 2000)
    guard.record_end(end, 2001)
    assert not guard.left_out_topics, "the message was not the cause"
