"""Test from which offset a mapping resumes a Kafka topic."""

from collections.abc import Sequence
from typing import Any

import pytest

from stream_jobs.ingest.mappings.kafka_source.checkpoints import ChunkPlan, SingleSessionNumbering
from stream_jobs.ingest.mappings.kafka_source.reader import KafkaMapping
from stream_jobs.kafka.client.topic_reader import SourceOffset, TopicReader

PLAN = ChunkPlan.for_batches(7, 1, 2, SingleSessionNumbering(lambda: 1), ()).to_metadata()


class FakeReader(TopicReader):
    """A topic with the records 3 to 8. A range of records is represented by its two offsets."""

    def __init__(self, committed: SourceOffset | None) -> None:
        self._committed = committed

    def offset_range(self, partition: int) -> tuple[int, int]:
        return 3, 9

    def committed(self, partition: int) -> SourceOffset | None:
        return self._committed

    def read_range(self, partition: int, start: int, end: int) -> Any:
        return start, end


class RecordingMapping(KafkaMapping):
    """Records its alerts and the records that it is asked to process."""

    def __init__(self, processed: list[Any], alarms: list[str]) -> None:
        self._processed = processed
        self._alarm = alarms.append

    def _recover_ties(self, reader: TopicReader, partition: int, first: int, offset: int) -> None:
        pass

    def _describe_partition(self, partition: int) -> str:
        return str(partition)

    def _process_records(
        self, reader: TopicReader, partition: int, records: Sequence[Any], plan: ChunkPlan | None = None
    ) -> None:
        self._processed.append(records)


@pytest.mark.parametrize(
    ("committed", "position", "again", "alarm"),
    [
        (None, 3, None, ""), (SourceOffset(5), 5, None, ""), (SourceOffset(9), 9, None, ""),
        (SourceOffset(10), 3, None, "ends at 9 and had 10"), (SourceOffset(2), 3, None, "lost its records from 2 to 2"),
        (SourceOffset(5, PLAN), 7, (5, 7), ""), (SourceOffset(2, PLAN), 7, None, "lost its records from 2 to 2"),
    ],
)  # fmt: skip
def test_mapping_resumes_from_its_commit_and_replays_the_planned_chunk(
    committed: SourceOffset | None, position: int, again: tuple[int, int] | None, alarm: str
) -> None:
    taken: list[Any] = []
    alarms: list[str] = []
    assert RecordingMapping(taken, alarms)._recover_position(FakeReader(committed), 0) == position
    assert taken == ([] if again is None else [again])
    assert [alarm in text for text in alarms] == ([True] if alarm else [])
