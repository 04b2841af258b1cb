"""Which columns of a result may be labelled with a reading's unit."""

import pytest

from lake.query.syntax.computed_columns import list_computed_columns


@pytest.mark.parametrize(
    ("sql", "computed"),
    [
        ("SELECT device, name, value FROM latest", set()),
        ("SELECT name, round(avg(r.value), 1)::FLOAT AS value FROM readings r GROUP BY ALL", set()),
        ("SELECT max(temperature) AS temperature FROM wide", set()),
        ("SELECT device, name, value * 9 / 5 + 32 AS value FROM latest", {"value"}),
        ("FROM (SELECT name, count(value) AS value FROM readings GROUP BY ALL)", {"value"}),
        ("SELECT * REPLACE (temperature * 1.8 + 32 AS temperature) FROM wide", {"temperature"}),
        ("SELECT pressure AS temperature FROM wide", {"temperature"}),
        ("SHOW TABLES", set()),
    ],
)
def test_column_is_computed_unless_it_is_a_value_or_its_mean_or_extreme(sql, computed):
    assert list_computed_columns(sql) == computed
