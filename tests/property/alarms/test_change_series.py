"""Compare the incremental search for rises with the oracle's, on many more rows than the model test can afford."""

import random

import pytest

from edgewater_server.alarms.definition.config_types import Change
from edgewater_server.alarms.queries.change_series import ChangeSeries
from tests.property.alarms.operations import PERIOD_S, RISE
from tests.property.alarms.row_rules import Row, has_risen


@pytest.mark.parametrize("lateness_s", [0, 360])
@pytest.mark.parametrize("rises", [True, False])
def test_change_series_agrees_with_a_search_of_all_pairs(lateness_s: int, rises: bool) -> None:
    change = Change(rises, RISE, PERIOD_S, 0)
    answers = set()
    for seed in range(12):
        generator = random.Random(seed)
        series = ChangeSeries([Change(rises, 5, 50, 0), change, Change(rises, 60, 100, 0)], lateness_s)
        rows: list[Row] = []
        value = 0
        for now_s in range(0, 2400, 40):
            if generator.random() < 0.7:
                value += generator.randrange(-20, 21)
                age_s = generator.choice((0, 0, 0, 0, -20, 40, 120, 280, -3600))
                rows.append(Row(now_s - age_s, now_s, value, is_imported=False))
                series.add(now_s - age_s, value if rises else -value, now_s)
            holds = has_risen(rows, now_s, lateness_s)
            assert (series.find(change, now_s) is not None) == holds, (seed, now_s)
            answers.add(holds)
    assert answers == {True, False}


@pytest.mark.parametrize(("received_s", "is_rise"), [(100, False), (102, True)])
def test_equal_value_of_the_same_time_counts_again_only_if_it_has_arrived_later(received_s: int, is_rise: bool) -> None:
    change = Change(True, RISE, PERIOD_S, 0)
    series = ChangeSeries([change], 0)
    series.add(100, 90, 100)
    series.add(100, 20, 101)
    series.add(100, 90, received_s)
    assert (series.find(change, 103) is not None) == is_rise
