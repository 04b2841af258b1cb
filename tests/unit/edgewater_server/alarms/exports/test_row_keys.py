"""A query's GROUP BY is the key only if it identifies each row of the result."""

import pytest

from edgewater_server.alarms.exports.row_keys import list_group_columns

DAY = "time_bucket(INTERVAL 1 DAY, ts)"


@pytest.mark.parametrize(
    ("query", "columns"),
    [
        (f"SELECT device, {DAY} AS ts, sum(value) AS total FROM t GROUP BY ALL", ("device", "ts")),
        (f"SELECT device, {DAY} AS day, sum(value) FROM t GROUP BY 1, day", ("device", "day")),
        (f"SELECT t.device AS pump, {DAY} AS ts, max(ts) FROM t GROUP BY device, {DAY}", ("pump", "ts")),
        ("SELECT device, 'm3' AS unit, sum(value) AS total, total / 2 AS half FROM t GROUP BY ALL", ("device",)),
        (f"SELECT {DAY} AS ts, sum(value) FROM t GROUP BY ts", ()),
        ("SELECT device, sum(value) FROM t GROUP BY device, name", ()),
        ("SELECT device, price * sum(value) AS cost FROM t GROUP BY ALL", ()),
        ("SELECT device, name, sum(value) FROM t GROUP BY ROLLUP (device, name)", ()),
        ("SELECT device, unnest(list(value)) AS value FROM t GROUP BY device", ()),
        ("SELECT device, sum(value) FROM t GROUP BY ALL UNION ALL SELECT 'a', 1", ()),
        ("SELECT device, total FROM (SELECT device, name, sum(value) AS total FROM t GROUP BY ALL)", ()),
    ],
)
def test_group_columns_are_found_only_if_they_identify_a_row(query, columns):
    assert list_group_columns("result", query) == columns
