"""The job of docs/jobs.md must give each row the price of its own time."""

from datetime import UTC, datetime

from edgewater.testing import JobKit
from tests.support.pages import blocks_of
from tests.support.processes import ROOT


def build_row(device, name, day, value):
    return {"device": device, "name": name, "ts": datetime(2026, 5, day, tzinfo=UTC), "value": value}


def test_late_change_reprices_only_the_rows_up_to_the_next_change(tmp_path):
    file = tmp_path / "costs.py"
    blocks = blocks_of((ROOT / "docs/jobs.md").read_text("utf-8"))
    file.write_text(next(block.text for block in blocks if block.title == file.name))
    kit = JobKit(file)

    kit.feed("readings", [build_row("meter", "kwh_used", day, 10.0) for day in range(1, 7)])
    kit.feed("readings", [build_row("tariff", "price", 2, 0.25), build_row("tariff", "price", 5, 0.5)])
    assert kit.tables["costs"].sort_by("ts")["cost"].to_pylist() == [None, 2.5, 2.5, 2.5, 5, 5]

    kit.feed("readings", [build_row("tariff", "price", 3, 1.0), build_row("shop", "price", 4, 99.0)])
    assert kit.tables["costs"].sort_by("ts")["cost"].to_pylist() == [None, 2.5, 10, 10, 5, 5]
