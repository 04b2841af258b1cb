"""The rate of exported rows, on a manual clock."""

import pytest

from edgewater.system.clock import ManualClock
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.mqtt_throttle import RecentRate, Throttle, count_step_rows, get_throttle

MES = Receiver("mes", "mqtt", ("plant",))


def test_throttle_saves_up_no_burst_and_makes_up_for_the_pause_between_attempts():
    clock = ManualClock()
    throttle = Throttle(clock.monotonic_s, clock.advance)
    throttle.wait(1, 500)
    clock.advance(3600)

    started_s = clock.monotonic_s()
    sent_s = []
    for step in range(1, 101):
        throttle.wait(count_step_rows(500), 500)
        sent_s += [clock.monotonic_s() - started_s] * count_step_rows(500)
        if step % 20 == 0:
            clock.advance(0.25)

    assert all(number < 150 + 500 * at_s + 0.01 for number, at_s in enumerate(sent_s))
    assert sent_s[-1] == pytest.approx((5000 - 150) / 500)


def test_rate_includes_the_latest_recent_rate_of_each_export_that_still_sends():
    clock = ManualClock()
    throttle = Throttle(clock.monotonic_s, clock.advance)
    assert throttle.choose_rate(MES, RecentRate("orders", 100)) == 600
    assert throttle.choose_rate(MES, RecentRate("readings", 2000)) == 2600
    assert throttle.choose_rate(MES, RecentRate("orders", 50)) == 2550
    clock.advance(600)
    assert throttle.choose_rate(MES, RecentRate("orders", 50)) == 550


def test_receivers_share_the_throttle_of_their_broker_unless_they_have_their_own_rate():
    slow = Receiver("slow", "mqtt", ("plant",), per_second=5)
    throttle = get_throttle(MES, "a.example", 1883)
    assert get_throttle(Receiver("erp", "mqtt", ("orders",)), "a.example", 1883) is throttle
    assert get_throttle(MES, "b.example", 1883) is not throttle
    assert get_throttle(slow, "a.example", 1883) is not throttle
    assert Throttle().choose_rate(slow, RecentRate("orders", 100)) == 5
