"""Which time is trusted after a series of readings of the clock."""

import pytest

from edgewater.system.clock import ManualClock
from lake.transaction_log.clock_jumps import ClockHistory, Uptime

DAY_S = 86_400
DAY_US = DAY_S * 1_000_000
START_US = 20_000 * DAY_US


@pytest.mark.parametrize(
    ("days", "trusted_day"),
    [
        pytest.param([4], 4, id="long weekend"),
        pytest.param([5], 0, id="jump"),
        pytest.param([365, 368, 371], 6, id="time runs on after a jump"),
        pytest.param([365, 368, 371, 372], 372, id="a week has passed"),
        pytest.param([365, 367, 3], 3, id="return"),
        pytest.param([5, 8, 10, 5], 5, id="return to where a short jump ended"),
        pytest.param([365, 1, 366], 1, id="the same jump again"),
        pytest.param([365, 730], 0, id="two wild readings"),
        pytest.param([365, 730, 1], 1, id="return from two jumps"),
        pytest.param([365, 100], 0, id="partial return"),
        pytest.param([-365], -365, id="behind"),
        pytest.param([-365, -364, 2], 2, id="return from behind"),
        pytest.param([-365, 365], 0, id="from behind to ahead"),
        pytest.param([7, 14, 21], 14, id="weekly"),
        pytest.param([31, 62], 31, id="monthly"),
        pytest.param([90, 180, 270], 90, id="quarterly"),
    ],
)
def test_trusted_time_leaves_out_the_jumps_in_doubt(days: list[int], trusted_day: int) -> None:
    history = ClockHistory()
    for day in (0, *days):
        history = history.observe(START_US + day * DAY_US)

    assert history.trusted_us == START_US + trusted_day * DAY_US


def test_uptime_witnesses_only_time_that_the_process_ran_through() -> None:
    clock = ManualClock(START_US)
    uptime = Uptime(clock)

    clock.advance(10 * DAY_S)
    assert uptime.has_witnessed(START_US, clock.time_us())
    assert not Uptime(clock).has_witnessed(START_US, clock.time_us())

    clock.jump(DAY_S)
    assert not uptime.has_witnessed(START_US, clock.time_us())
