"""Where a mapping goes on in another system's Kafka topic."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from stream_jobs.kafka_client.topic_reader import Position
from stream_jobs.mappings.kafka_checkpoints import Plan, SharedEpoch
from stream_jobs.mappings.kafka_source import KafkaMapping

PLAN = Plan.of(7, 1, 2, SharedEpoch(lambda: 1), ()).note()


@pytest.mark.parametrize(
    ("committed", "position", "again", "alarm"),
    [
        (None, 3, None, ""), (Position(5), 5, None, ""), (Position(9), 9, None, ""),
        (Position(10), 3, None, "ends at 9 and had 10"), (Position(2), 3, None, "lost its records from 2 to 2"),
        (Position(5, PLAN), 7, (5, 7), ""), (Position(2, PLAN), 7, None, "lost its records from 2 to 2"),
    ],
)  # fmt: skip
def test_where_it_goes_on(committed: Position | None, position: int, again: tuple[int, int] | None, alarm: str) -> None:
    """The topic has records 3 to 8; what was under way is taken once more, as it was planned."""
    taken: list[Any] = []
    alarms: list[str] = []
    reader = SimpleNamespace(
        kept=lambda _: (3, 9), committed=lambda _: committed, between=lambda _, start, end: (start, end)
    )
    mapping = SimpleNamespace(_alarm=alarms.append, _named=str, _take=lambda *given: taken.append(given[2]))
    assert KafkaMapping._position(cast("Any", mapping), cast("Any", reader), 0) == position
    assert taken == ([] if again is None else [again])
    assert [alarm in text for text in alarms] == ([True] if alarm else [])
