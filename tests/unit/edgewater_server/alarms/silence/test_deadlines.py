"""The deadline of a silence across outages, and the history that it is computed from."""

import math
import random

import pytest

from edgewater_server.alarms.silence.deadlines import Outage, compute_deadline_s
from edgewater_server.alarms.silence.outage_history import OUTAGES_MAX, OutageHistory
from stream_jobs.jobs.state_store import TOMBSTONE

DAY_S = 86_400


@pytest.mark.parametrize(
    ("outages", "deadline_s"),
    [
        pytest.param([], 10_000, id="none"),
        pytest.param([(5000, 7000)], 12_000, id="pauses"),
        pytest.param([(5000, 7000), (6000, 6500)], 12_000, id="overlapping"),
        pytest.param([(50, 2000)], 12_000, id="swallows the next message"),
        pytest.param([(9990, 11_000)], 11_600, id="leaves time to reconnect"),
        pytest.param([(5000, 5100), (5200, 5300)], 10_300, id="crash loop"),
        pytest.param([(20_000, 21_000)], 31_000, id="outdated last-seen time"),
        pytest.param([(5000, math.inf)], math.inf, id="continues"),
    ],
)
def test_deadline_allows_for_outages(outages, deadline_s):
    assert compute_deadline_s(0, 10_000, 100, [Outage(*outage) for outage in outages]) == deadline_s


def test_nightly_restarts_delay_an_alarm_by_at_most_one_timeout_and_themselves(seed):
    generator = random.Random(seed)
    for _ in range(300):
        timeout_s = generator.uniform(60, 6 * DAY_S)
        normal_gap_s = generator.choice([40, 4 * 3600, math.inf])
        start_s = generator.uniform(0, DAY_S)

        outages = []
        while (deadline_s := compute_deadline_s(0, timeout_s, normal_gap_s, outages)) > start_s and len(outages) < 20:
            outages.append(Outage(start_s, start_s + 300))
            start_s += DAY_S

        assert timeout_s - 0.001 <= deadline_s - 300 * len(outages) <= 2 * timeout_s + 600


def test_history_is_bounded_survives_a_restart_and_forgets_what_is_gone():
    history = OutageHistory("sender", {}, join_s=60)
    for day in range(100):
        history.begin("gateway", day * DAY_S)
        history.record("gateway", day * DAY_S + 290, day * DAY_S + 300)
        history.record("sleeper", day * DAY_S + 5, (day + 1) * DAY_S)

    restored = OutageHistory("sender", history.take_changes())
    outages = restored.list_after("gateway", 0)
    assert (len(outages), outages[0].start_s, outages[-1]) == (OUTAGES_MAX, -math.inf, (99 * DAY_S, 99 * DAY_S + 300))
    assert restored.list_after("sleeper", 0) == [(-math.inf, 100 * DAY_S)]

    restored.keep_only({"gateway"})
    assert restored.take_changes() == {"sender sleeper": TOMBSTONE}
