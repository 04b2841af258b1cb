"""Test when a Kafka mapping appends marks, and what it reports as its lag."""

from dataclasses import replace

import pytest

from edgewater.errors import RetryError
from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.status.jobs import WorkerStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.writing.marks import MarkWriter
from stream_jobs.source_marks import Mark

START_US = 1_800_000_000_000_000
ORDERS = Mapping(name="orders", topics=("#",), kafka="orders", stream="Orders", rules=())


class Topic:
    """A topic with two partitions, and the marks of its mapping."""

    def __init__(self, run_dir=""):
        self.clock = ManualClock(START_US)
        self.ends = {0: 0, 1: 0}
        self.positions = {0: 0, 1: 0}
        self.is_reachable = True
        self.marks = []
        self.writer = MarkWriter("north", run_dir, self.clock, self._append)

    def _append(self, batches):
        for batch in batches:
            self.marks.append(Mark(*(decode_column_values(column)[0] for column in wire.decode_body(batch.body, 1))))

    def fetch_end_offsets(self, partitions):
        if not self.is_reachable:
            raise RetryError("no answer")
        return {partition: self.ends[partition] for partition in partitions}

    def get_fetch_positions(self):
        return self.positions

    def run(self, seconds, mapping=ORDERS):
        for _ in range(seconds):
            self.writer.update(mapping, self, self.ends)
            self.clock.advance(1)

    def list_times_s(self):
        return [(mark.time_us - START_US) // 1_000_000 for mark in self.marks]


@pytest.fixture
def topic():
    return Topic()


def test_mark_has_the_time_at_which_the_backlog_was_noted_and_waits_for_every_partition(topic):
    topic.ends = {0: 10, 1: 5}
    topic.run(4)
    topic.ends = {0: 30, 1: 5}
    topic.positions = {0: 20, 1: 4}
    topic.run(4)
    assert (topic.marks, topic.writer.lag_records) == ([], 11)

    topic.positions = {0: 20, 1: 5}
    topic.run(4)
    assert topic.marks == [Mark(START_US, "north", "orders", "orders")]


def test_missing_topic_counts_as_read(topic):
    topic.ends = topic.positions = {}
    topic.run(1)
    assert topic.list_times_s() == [0]


def test_unreachable_topic_gets_no_mark_and_has_no_lag(topic):
    topic.run(1)
    topic.is_reachable = False
    topic.run(60)
    assert (topic.list_times_s(), topic.writer.lag_records) == ([0], None)


def test_recreated_topic_gets_marks_again(topic):
    topic.ends = {0: 10, 1: 0}
    topic.run(2)
    topic.ends = {0: 0, 1: 0}
    topic.run(1)
    assert topic.list_times_s() == [2]


def test_idle_topic_gets_two_marks_a_minute_and_a_recent_one_before_its_next_rows(topic):
    topic.run(600)
    topic.marks.clear()
    topic.run(3600)
    assert len(topic.marks) == 120
    assert not any(mark.follows_rows for mark in topic.marks)

    topic.run(9)
    topic.writer.note_records(ORDERS)
    topic.run(2)
    assert topic.list_times_s()[-2:] == [4208, 4210]
    assert [mark.follows_rows for mark in topic.marks[-2:]] == [False, True]


def test_idle_topic_gets_no_marks_until_a_job_waits_for_its_stream(tmp_path):
    def report(*streams):
        catalog = {"transaction": 1, "jobs": [], "awaited_streams": [*streams]}
        StatusFile(tmp_path, "worker").write(WorkerStatus(state="running", catalog=catalog))

    topic = Topic(str(tmp_path))
    report()
    topic.run(600)
    report("counts", "orders")
    topic.run(1)
    assert topic.list_times_s() == [0, 600]


def test_first_mark_after_a_rename_has_the_former_name(topic):
    topic.run(2)
    topic.run(4, replace(ORDERS, name="sales"))
    topic.writer.end(replace(ORDERS, name="sales"))
    names = [(mark.mapping, mark.former_name, mark.is_last) for mark in topic.marks]
    assert names == [("orders", "", False), ("sales", "orders", False), ("sales", "", False), ("sales", "", True)]
