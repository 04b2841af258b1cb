"""Run the SQL of docs/reference/sql.md on rows from a device whose clock was not set."""

from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

import lake
from lake.tables.aggregate import partials_from
from lake.tables.schema import CLOCK_CORRECTIONS
from tests.support.data.lake_rows import START_US, readings
from tests.support.pages import blocks_of

DAY_US = 86_400_000_000
PAGE = Path(__file__).parents[4] / "docs" / "reference" / "sql.md"


def _marked(seq: int, mark: str) -> pa.Table:
    """Return two rows that are a day too early and marked with an unset clock."""
    rows = readings(2, seq=seq)
    early = pc.subtract(rows["ts"], pa.scalar(DAY_US, pa.duration("us")))
    marks = pa.array([mark] * 2, pa.string())
    return rows.set_column(0, "ts", early).set_column(rows.num_columns - 1, "unset_clock", marks)


def test_documented_sql_excludes_corrects_and_bounds_rows_with_an_unset_clock(tmp_path: Path) -> None:
    known, corrected, unsure = readings(2), _marked(2, "b1/7"), _marked(3, "b2/7")
    correction = {"ts": START_US, "clock": "b1/7", "shift_us": DAY_US, "device": "pi4"}
    with lake.open(tmp_path / "lake", create=True) as here:
        for rows in (known, corrected, unsure):
            here.commit({"readings": rows, "readings_1m": partials_from(rows)})
        names = CLOCK_CORRECTIONS.names
        row = pa.table({name: pa.array([correction.get(name)], CLOCK_CORRECTIONS.field(name).type) for name in names})
        here.commit({"clock_corrections": row})

        def ask(sql: str) -> list[dict[str, Any]]:
            found: list[dict[str, Any]] = here.query(sql).arrow().to_pylist()
            return found

        queries = [block.text for block in blocks_of(PAGE.read_text("utf-8")) if block.info == "sql"]
        without, joined, bounds = (query for query in queries if "unset_clock" in query)
        assert len(ask(without)) == 2
        right = [row["ts"] for row in ask("SELECT ts FROM readings WHERE seq = 1 ORDER BY ts")]
        found = ask(f"SELECT seq, ts, unsure FROM ({joined}) ORDER BY seq, ts")
        assert [(row["seq"], row["unsure"]) for row in found] == [(n, n == 3) for n in (1, 1, 2, 2, 3, 3)]
        assert [row["ts"] for row in found if row["seq"] == 2] == right
        assert {(row["not_before"], row["not_after"]) for row in ask(bounds)} == {(right[-1], right[0])}
        assert ask('SELECT sum("count") AS n FROM readings_1m') == [{"n": 2}]
