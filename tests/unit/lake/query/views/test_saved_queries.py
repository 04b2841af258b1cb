"""The tables that a saved query reads."""

from __future__ import annotations

import pytest

from lake.query.views.saved_queries import find_referenced_tables


@pytest.mark.parametrize(
    ("query", "tables"),
    [
        ("WITH hot AS (FROM Readings) FROM hot, doors", ["readings", "doors"]),
        ("WITH readings AS (FROM readings WHERE value > 1) FROM readings", ["readings"]),
        ("WITH readings AS (FROM doors) FROM main.readings", ["doors", "readings"]),
        ("FROM (WITH doors AS (SELECT 1) FROM doors), doors", ["doors"]),
        ("WITH hot AS (FROM readings) FROM hop(hot, INTERVAL '1 min', INTERVAL '2 min')", ["readings"]),
        ("WITH RECURSIVE up AS (FROM sites UNION FROM up) FROM up", ["sites"]),
    ],
)
def test_a_cte_hides_a_table_only_within_its_scope(query: str, tables: list[str]) -> None:
    assert find_referenced_tables("result", query) == tables
