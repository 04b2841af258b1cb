"""Record which client features work with each log, next to the tests that show it, and print them as a table.

Tests declare their rows like this:

    @shows("kafka-python 3.0", "static membership")
    def test_...(any_log, ...): ...

    @shows("confluent-kafka", "transactions", embedded="TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
    def test_...(any_log, outcome, ...):         # outcome: "yes" on Kafka, the error's name on the embedded log
        assert found == outcome

`python -m tests.compatibility.kafka.matrix` prints the table for clients.md.
"""

import importlib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

YES = "yes"


@dataclass(frozen=True, order=True)
class Row:
    """A row of the table. `embedded` and `kafka` are `yes`, or the error that the client gets."""

    client: str
    feature: str
    embedded: str
    kafka: str


def shows[Test: Callable[..., Any]](
    client: str, feature: str, *, embedded: str = YES, kafka: str = YES
) -> Callable[[Test], Test]:
    """Declare that the test exercises `feature` with `client` on both logs, with these outcomes. May be repeated."""

    def mark(test: Test) -> Test:
        rows_of(test).append(Row(client, feature, embedded, kafka))
        return test

    return mark


def rows_of(test: Callable[..., Any]) -> list[Row]:
    """Return the rows that this test declares."""
    rows: list[Row] = test.__dict__.setdefault("shown", [])
    return rows


def shown_by_tests() -> list[Callable[..., Any]]:
    """Return all tests in this folder that declare rows."""
    tests: list[Callable[..., Any]] = []
    for path in sorted(Path(__file__).parent.glob("test_*.py")):
        module = importlib.import_module(f"tests.compatibility.kafka.{path.stem}")
        tests += [member for member in vars(module).values() if getattr(member, "shown", None)]
    return tests


def table() -> str:
    """Return the Markdown table, with one line for each client and outcome that lists its features."""
    features: dict[tuple[str, str, str], list[str]] = {}
    for row in sorted({row for test in shown_by_tests() for row in rows_of(test)}):
        features.setdefault((row.client, row.embedded, row.kafka), []).append(row.feature)
    lines = ["| client | feature | embedded log | Apache Kafka |", "|---|---|---|---|"]
    for (client, embedded, kafka), names in features.items():
        lines.append(f"| {client} | {'; '.join(names)} | {embedded} | {kafka} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    print(table(), end="")
