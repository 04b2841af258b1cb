"""The window of messages without a PUBACK, and the wait for one."""

from edge_agent.uplink.send_queue import WINDOW_BYTES_MIN, SendQueue
from edgewater.limits import MIB
from edgewater.system.clock import ManualClock


def send_window(queue: SendQueue, clock: ManualClock, bytes_per_s: float) -> None:
    size = queue.room_bytes
    queue.on_published(1, size)
    clock.advance(0.01 + size / bytes_per_s)
    queue.on_puback(1)
    queue.apply_pubacks()


def test_window_opens_within_five_round_trips_and_follows_a_link_that_slows_down() -> None:
    clock = ManualClock()
    queue = SendQueue(3 * MIB, clock.monotonic_s)
    for _ in range(5):
        send_window(queue, clock, 100_000_000)
    assert queue.room_bytes == 3 * MIB
    send_window(queue, clock, 32_000)
    assert 60_000 < queue.room_bytes < 70_000
    send_window(queue, clock, 100)
    assert queue.room_bytes == WINDOW_BYTES_MIN


def test_later_pubacks_do_not_hide_a_missing_one() -> None:
    clock = ManualClock()
    queue = SendQueue(MIB, clock.monotonic_s)
    for message_id in (7, 8, 9):
        queue.on_published(message_id, 100)
    for message_id in (7, 9):
        queue.on_puback(message_id)
        clock.advance(20)
    queue.apply_pubacks()
    assert (queue.received_number, queue.stalled_s) == (1, 40)
    queue.on_puback(8)
    queue.apply_pubacks()
    assert (queue.received_number, queue.stalled_s) == (3, 0)
