"""The period of repeated work."""

import pytest

from edgewater.system.pacing import compute_period_s


@pytest.mark.parametrize(("took_s", "period_s"), [(0, 0), (2, 20), (3600, 3660)])
def test_work_gets_a_tenth_of_the_time_but_pauses_for_at_most_a_minute(took_s: float, period_s: float) -> None:
    assert compute_period_s(took_s) == period_s
