"""Fixtures for the tests of stateful steps."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lake.query.engine import evaluate_expressions
from stream_jobs.engine.steps.step_input import StepInput
from tests.support.data.keyed_steps import StepHarness


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[StepHarness]:
    harness = StepHarness(tmp_path)
    with harness.lake:
        yield harness


@pytest.fixture
def input_queries(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets the SQL with which steps read their input."""
    queries = []
    query = StepInput.query

    def record(source: StepInput, sql: str, **tables: Any) -> Any:
        queries.append(sql)
        return query(source, sql, **tables)

    def record_expressions(rows: Any, expressions: dict[str, Any]) -> Any:
        queries.append(", ".join(expressions))
        return evaluate_expressions(rows, expressions)

    monkeypatch.setattr(StepInput, "query", record)
    monkeypatch.setattr("stream_jobs.engine.steps.uncommitted_input.evaluate_expressions", record_expressions)
    return queries
