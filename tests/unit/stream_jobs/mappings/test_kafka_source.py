"""Test from which offset a mapping resumes a Kafka topic."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from stream_jobs.kafka_client.topic_reader import Position, TopicReader
from stream_jobs.mappings.kafka_checkpoints import Plan, SharedEpoch
from stream_jobs.mappings.kafka_source import KafkaMapping

PLAN = Plan.of(7, 1, 2, SharedEpoch(lambda: 1), ()).note()


class FakeReader(TopicReader):
    """A topic with the records 3 to 8. A range of records is represented by its two offsets."""

    def __init__(self, committed: Position | None) -> None:
        self._committed = committed

    def kept(self, partition: int) -> tuple[int, int]:
        return 3, 9

    def committed(self, partition: int) -> Position | None:
        return self._committed

    def between(self, partition: int, start: int, end: int) -> Any:
        return start, end


class RecordingMapping(KafkaMapping):
    """Records its alerts and the records that it is asked to process."""

    def __init__(self, processed: list[Any], alarms: list[str]) -> None:
        self._processed = processed
        self._alarm = alarms.append

    def _named(self, partition: int) -> str:
        return str(partition)

    def _take(self, reader: TopicReader, partition: int, records: Sequence[Any], plan: Plan | None = None) -> None:
        self._processed.append(records)


@pytest.mark.parametrize(
    ("committed", "position", "again", "alarm"),
    [
        (None, 3, None, ""), (Position(5), 5, None, ""), (Position(9), 9, None, ""),
        (Position(10), 3, None, "ends at 9 and had 10"), (Position(2), 3, None, "lost its records from 2 to 2"),
        (Position(5, PLAN), 7, (5, 7), ""), (Position(2, PLAN), 7, None, "lost its records from 2 to 2"),
    ],
)  # fmt: skip
def test_mapping_resumes_from_its_commit_and_replays_the_planned_chunk(
    committed: Position | None, position: int, again: tuple[int, int] | None, alarm: str
) -> None:
    taken: list[Any] = []
    alarms: list[str] = []
    assert RecordingMapping(taken, alarms)._position(FakeReader(committed), 0) == position
    assert taken == ([] if again is None else [again])
    assert [alarm in text for text in alarms] == ([True] if alarm else [])
