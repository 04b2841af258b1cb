"""The table that Jupyter shows for a result, read back with an XML parser."""

from datetime import UTC, datetime
from xml.etree import ElementTree as ET

import pyarrow as pa

from lake import Result


def render(table: pa.Table) -> tuple[ET.Element, list[list[str]]]:
    root = ET.fromstring(Result(table)._repr_html_())  # noqa: S314 - the test wrote the input
    return root, [[cell.text or "" for cell in row] for row in root.iter("tr")]


def test_table_has_names_values_and_the_number_of_rows() -> None:
    times = pa.array([datetime(2026, 1, 2, tzinfo=UTC), None], pa.timestamp("us", "Asia/Kolkata"))
    root, rows = render(pa.table([times, [1.5, float("nan")], ["007", None]], ["ts", "a", "a"]))
    assert rows == [["ts", "a", "a"], ["2026-01-02 05:30:00.000000+05:30", "1.5", "007"], ["", "NaN", ""]]
    assert root.findtext("p") == "2 rows"


def test_names_and_values_stay_text() -> None:
    texts = ["<b>bold</b>", "</table><script>alert(1)</script>", "&lt;", '"$x^2$"', "two  spaces"]
    root, rows = render(pa.table({"<i>\x1b": texts, "list": [[text] for text in texts]}))
    assert {element.tag for element in root.iter()} == {"div", "table", "thead", "tbody", "tr", "th", "td", "p"}
    assert [row[0] for row in rows] == ["<i>\\x1b", *texts]
    assert root.get("class").split() == ["tex2jax_ignore", "mathjax_ignore"]


def test_large_result_says_what_is_left_out() -> None:
    root, rows = render(pa.table({"long": ["x" * 999] * 1234} | {f"c{n}": pa.nulls(1234) for n in range(100)}))
    assert (len(rows), len(rows[0]), rows[1][0]) == (41, 100, "x" * 200 + "…")
    assert root.findtext("p") == "40 of 1,234 rows, 100 of 101 columns; .df(), .pl() and .arrow() give all"


def test_result_without_rows_shows_its_columns() -> None:
    root, rows = render(pa.table({"a": pa.nulls(0)}))
    assert (rows, root.findtext("p")) == ([["a"]], "0 rows")
