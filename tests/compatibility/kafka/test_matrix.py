"""Test that the table in clients.md matches what the conformance tests declare."""

import inspect
from pathlib import Path

from .matrix import YES, rows_of, shown_by_tests, table


def test_clients_md_contains_the_generated_table() -> None:
    """Regenerate the table with `python -m tests.compatibility.kafka.matrix`."""
    assert table() in Path(__file__).with_name("clients.md").read_text("utf-8")


def test_every_row_is_tested_on_both_logs() -> None:
    for test in shown_by_tests():
        arguments = inspect.signature(test).parameters
        assert arguments.keys() & {"any_log", "scenario"}, test
        if any((row.embedded, row.kafka) != (YES, YES) for row in rows_of(test)):
            assert "outcome" in arguments, test
