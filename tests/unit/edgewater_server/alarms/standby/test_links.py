"""What an alarm service reports about its lake and its loop."""

import threading

import pytest

from edgewater.errors import RetryError
from edgewater_server.alarms.standby.links import HUNG_AFTER_S, LOOP_LINK, AlarmLinks
from stream_jobs.failover import BROKEN_AFTER_S
from stream_jobs.lake_probe import LAKE_LINK, LakeProbe
from tests.support.wait import DEADLINE_S, until


class Bench:
    """A manual clock, and a store that blocks until `answers` is set."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.answers = threading.Event()
        self.links = AlarmLinks(LakeProbe(self, lambda: self.now_s), lambda: self.now_s)

    def probe(self) -> bool:
        self.answers.wait(DEADLINE_S)
        return True

    def measure_after(self, seconds: float, *, has_partner: bool = False) -> dict[str, float]:
        self.now_s += seconds
        return self.links.measure_failures(has_partner=has_partner)


def test_service_without_a_partner_does_not_probe() -> None:
    bench = Bench()
    assert bench.measure_after(0) == bench.measure_after(100) == {}


def test_loop_that_waits_for_an_unreachable_lake_is_not_hung() -> None:
    bench = Bench()
    with bench.links.watch():
        bench.measure_after(0, has_partner=True)
        assert bench.measure_after(100) == {LAKE_LINK: 100}
        bench.answers.set()
        until(lambda: not bench.measure_after(0), what="the probe's answer")
        assert LOOP_LINK in bench.measure_after(HUNG_AFTER_S)


def test_slow_pass_that_ends_raises_the_limit_for_an_hour() -> None:
    bench = Bench()

    def is_taken_for_hung(duration_s: float) -> bool:
        with bench.links.watch():
            return LOOP_LINK in bench.measure_after(duration_s)

    assert [is_taken_for_hung(3 * HUNG_AFTER_S) for _ in range(3)] == [True, True, False]
    bench.now_s += 3600
    assert not is_taken_for_hung(1)
    assert is_taken_for_hung(HUNG_AFTER_S)


def test_lake_that_answers_but_fails_each_pass_is_broken_for_a_minute() -> None:
    bench = Bench()
    for _ in range(2):
        bench.now_s += BROKEN_AFTER_S
        with pytest.raises(RetryError), bench.links.watch():
            raise RetryError("the disk is full")

    assert bench.measure_after(59) == {LAKE_LINK: BROKEN_AFTER_S}
    assert bench.measure_after(1) == {}
