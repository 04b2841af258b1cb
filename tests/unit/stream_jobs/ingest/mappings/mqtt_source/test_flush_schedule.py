"""Count the flushes that a simulated broker causes."""

import itertools
import math
import random
from collections import deque
from collections.abc import Callable, Iterable

import pytest

from stream_jobs.ingest.mappings.mqtt_source.flush_schedule import SHORT_SILENCE_S, WINDOW_TRUSTED_S, FlushSchedule

SYNC_S = 0.004
ROUND_S = SHORT_SILENCE_S + SYNC_S
"""The shortest time in which a full window is flushed and acknowledged."""


def simulate(
    published_s: Iterable[float], window: Callable[[float], int], interval_s: float = 0.5, transfer_s: float = 0.0
) -> list[float]:
    """Deliver messages through a window whose size depends on the time, and return the times of the flushes.

    Each message arrives at least `transfer_s` after the previous event.
    """
    schedule, queued = FlushSchedule(interval_s), deque(published_s)
    syncs: deque[tuple[float, int]] = deque()
    waiting_s: list[float] = []
    flushes, unacknowledged, now_s = [], 0, 0.0
    while queued or unacknowledged:
        arrival_s = max(queued[0], now_s + transfer_s) if queued and unacknowledged < window(now_s) else math.inf
        synced_s = syncs[0][0] if syncs else math.inf
        now_s = max(now_s, min(arrival_s, synced_s, schedule.due_s(unacknowledged)))
        if synced_s <= now_s:
            unacknowledged -= syncs.popleft()[1]
        elif arrival_s <= now_s:
            queued.popleft()
            unacknowledged += 1
            waiting_s.append(now_s)
            schedule.on_message(now_s, unacknowledged, qos=1, has_rows=True)
        else:
            assert now_s <= waiting_s[0] + interval_s
            schedule.on_flush(now_s, unacknowledged)
            flushes.append(now_s)
            syncs.append((now_s + SYNC_S, len(waiting_s)))
            waiting_s.clear()
    return flushes


def at_random_times(rate: int, seconds: int, seed: int) -> list[float]:
    generator = random.Random(seed)
    return [*itertools.accumulate(generator.expovariate(rate) for _ in range(rate * seconds))]


def at_regular_times(rate: int, seconds: float, start_s: float = 0.0) -> list[float]:
    return [start_s + number / rate for number in range(round(seconds * rate))]


@pytest.mark.parametrize("rate", [10, 50, 200, 700])
def test_traffic_at_random_times_is_flushed_once_per_interval(rate: int, seed: int) -> None:
    flushes = simulate(at_random_times(rate, 20, seed), lambda _: 1000)
    assert len(flushes) <= 2.1 * flushes[-1]


@pytest.mark.parametrize("rate", [30, 50, 90])
def test_regular_gaps_are_not_mistaken_for_a_full_window(rate: int) -> None:
    assert len(simulate(at_regular_times(rate, 20), lambda _: 1000)) <= 40


@pytest.mark.parametrize("rate", [1000, 4000, 15_000])
def test_broker_queues_few_messages_before_a_sudden_flood_is_first_flushed(rate: int) -> None:
    assert simulate(at_regular_times(rate, 0.3), lambda _: 20)[0] * rate < 250


@pytest.mark.parametrize("slow_messages", [9, 12, 19])
def test_flood_that_follows_slow_traffic_does_not_overflow_the_default_queue_before_a_flush(slow_messages: int) -> None:
    slow_s = at_regular_times(100, slow_messages / 100)
    flood_from_s, rate = slow_s[-1] + 0.01, 15_000
    first_flush_s = simulate([*slow_s, *at_regular_times(rate, 0.1, flood_from_s)], lambda _: 20)[0]
    assert (first_flush_s - flood_from_s) * rate < 1000


def test_window_that_jumps_between_sizes_never_causes_a_long_wait() -> None:
    """Mosquitto 2.0.11 sends up to 20 queued messages for each acknowledgement."""
    flushes = simulate([0.0] * 5000, lambda now_s: 20 if round(now_s / ROUND_S) % 2 else 400)
    assert max(later - earlier for earlier, later in itertools.pairwise([0.0, *flushes])) < 2 * ROUND_S


@pytest.mark.parametrize("interval_s", [0.05, 0.5, 60])
@pytest.mark.parametrize("size", [10, 20])
@pytest.mark.parametrize("transfer_s", [0.0, 0.002, 0.008])
def test_backlog_behind_a_small_window_loses_under_two_percent_of_full_speed(
    size: int, interval_s: float, transfer_s: float
) -> None:
    rounds, transfer_s = 600, transfer_s * min(1, 5 * interval_s)
    flushes = simulate([0.0] * size * rounds, lambda _: size, interval_s, transfer_s)
    assert len(flushes) == rounds
    assert flushes[-1] < 1.02 * rounds * (ROUND_S + size * transfer_s)


def test_backlog_behind_the_window_of_the_embedded_broker_never_waits_for_a_long_silence() -> None:
    assert simulate([0.0] * 3000, lambda _: 1000, 60, 0.001)[-1] < 3 * (ROUND_S + 1)


def test_steady_traffic_through_a_small_window_is_flushed_once_per_window_and_keeps_up(seed: int) -> None:
    published_s = at_random_times(200, 20, seed)
    flushes = simulate(published_s, lambda _: 20)
    # A pause in the traffic can cause a flush before the window is full.
    assert len(published_s) / 20 <= len(flushes) <= len(published_s) / 16
    assert flushes[-1] < published_s[-1] + 0.5


def test_window_that_shrinks_is_learned_again() -> None:
    flushes = simulate([0.0] * 4000, lambda now_s: 100 if now_s < 1 else 20, transfer_s=0.002)
    # The last flush has the remainder, which does not fill the window.
    gaps_s = [later - earlier for earlier, later in itertools.pairwise(flushes[:-1]) if earlier > 2]
    assert len(gaps_s) > 100
    assert max(gaps_s) == pytest.approx(ROUND_S + 20 * 0.002)


def test_window_in_bytes_whose_count_of_messages_varies_keeps_its_speed() -> None:
    flushes = simulate([0.0] * 10_000, lambda now_s: 20 + int(now_s * 2) % 15, transfer_s=0.002)
    assert sum(later - earlier > 0.1 for earlier, later in itertools.pairwise(flushes)) <= 3


def test_window_learned_from_a_pause_is_forgotten_when_far_more_messages_arrive() -> None:
    flushes = simulate(
        [*at_regular_times(50, 0.2), *at_regular_times(200, 0.1, 1), *at_regular_times(50, 10, 1.1)], lambda _: 1000
    )
    assert len(flushes) <= 22


def test_window_learned_from_a_pause_is_forgotten_after_a_while() -> None:
    flushes = simulate([*at_regular_times(50, 0.2), *at_regular_times(50, WINDOW_TRUSTED_S + 10, 1)], lambda _: 1000)
    assert sum(flush_s > WINDOW_TRUSTED_S + 1 for flush_s in flushes) <= 21


def test_messages_with_qos_0_do_not_hide_a_full_window() -> None:
    schedule = FlushSchedule(60)
    schedule.on_message(0.0, 20, qos=1, has_rows=True)
    schedule.on_message(0.2, 20, qos=0, has_rows=True)
    assert schedule.due_s(20) == 0.25


def test_no_flush_is_due_without_new_rows() -> None:
    schedule = FlushSchedule(0.5)
    schedule.on_message(0.0, 20, qos=1, has_rows=True)
    schedule.on_flush(0.25, 20)
    schedule.on_message(0.3, 21, qos=1, has_rows=False)
    assert schedule.due_s(21) == math.inf
