"""The attempts that are planned for a query on machines of different sizes."""

import os

import pytest

from edgewater.limits import MIB
from lake.query import memory_budget
from lake.query.limits import QueryLimits
from lake.query.memory_budget import plan_attempts


@pytest.mark.parametrize(
    ("machine_mb", "limits", "expected"),
    [
        pytest.param(900, QueryLimits(), [(61, None), (128, 1), (None, None)], id="a rule"),
        pytest.param(900, QueryLimits(None, 500 * MIB), [(61, None), (128, 1), (500, None)], id="a panel"),
        pytest.param(900, QueryLimits(None, 100 * MIB), [(61, None), (100, None)], id="a limit below the share"),
        pytest.param(2000, QueryLimits(None, 4096 * MIB), [(61, None), (309, 2), (4096, None)], id="a setting"),
        pytest.param(3000, QueryLimits(None, 1024 * MIB, 1), [(61, 1), (548, 1), (1024, 1)], id="one thread"),
        pytest.param(3900, QueryLimits(None, 500 * MIB), [(500, None)], id="a board with 4 GB"),
    ],
)
def test_attempts_follow_the_machine_and_end_with_the_query_limits(monkeypatch, machine_mb, limits, expected):
    monkeypatch.setattr(memory_budget, "read_memory_bytes", lambda: machine_mb * 10**6)
    monkeypatch.setattr(os, "cpu_count", lambda: 4)

    attempts = plan_attempts(limits)

    assert [(item.memory_bytes and item.memory_bytes // MIB, item.threads) for item in attempts] == expected
    assert all(plan_attempts(attempt) == [attempt] for attempt in attempts), "a query process runs what it is sent"
