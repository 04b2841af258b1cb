"""The alarm service forgets the sessions of sleeping devices, but only those whose rows it cannot read again."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.delivery.delivery_queue import NotificationSender
from edgewater_server.alarms.evaluation.incremental_reader import SPARE_SESSIONS, IncrementalReader
from edgewater_server.alarms.exports.exporters import Exporters
from edgewater_server.alarms.receivers.notification import SENT
from lake.tables.schema import READINGS
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, SynchronousAlarmService
from tests.support.cases import as_extended

START = datetime(2026, 1, 1, tzinfo=UTC)
RULE = '[[alarms]]\nname = "deep"\nreading = "depth"\nto = "me"\n'
DEEP = RULE + "above = 80\n"
WAKES_PER_DAY = 48


class Site(AlarmSetup):
    """A site whose device starts a session every half hour. All messages are accepted without being sent."""

    def __init__(self, folder, text):
        self.clock = ManualClock(datetime_to_us(START))
        self.wakes = 0
        super().__init__(folder, text)
        self.process.run_once()

    def start_service(self):
        sender = NotificationSender(self.clock, lambda attempt: attempt.run(lambda _, messages: [SENT] * len(messages)))
        return SynchronousAlarmService(self.file, self.folder, self.lake, clock=self.clock, sender=sender)

    def live(self, days, table="readings", day_s=86_400):
        for _ in range(days):
            rows = []
            for _ in range(WAKES_PER_DAY):
                self.wakes += 1
                at = START + timedelta(seconds=day_s * self.wakes / WAKES_PER_DAY)
                row = {"ts": at, "received_at": at, "row": 0, "name": "depth", "value": 1.0}
                rows.append(row | {"device": "well", "epoch": self.wakes, "seq": 1})
                rows.append(row | {"device": "never-sleeps", "epoch": 1, "seq": self.wakes})
            self.lake.write({table: pa.Table.from_pylist(rows, READINGS)})
            self.clock.advance(day_s)
            self.process.run_once()

    def restart(self):
        self.process = self.start_service()
        self.process.run_once()

    def count_stored_sessions(self):
        return len(self.lake.snapshot().query("FROM job_memory WHERE entry LIKE 'seq %'").dicts())


@pytest.fixture
def reads(monkeypatch):
    """Record the reader of each batch of new rows."""
    readers = []
    mark_read = IncrementalReader.mark_read

    def record(self, batch):
        if batch.num_rows:
            readers.append(self)
        mark_read(self, batch)

    monkeypatch.setattr(IncrementalReader, "mark_read", record)
    return readers


@pytest.mark.parametrize(
    ("settings", "day_s"),
    [
        (DEEP, 86_400),
        *as_extended(
            (RULE + 'rises = 5\nwithin = "55m"\n', 3600), ('[home_assistant]\nserver = "mqtt://home.invalid"\n', 86_400)
        ),
    ],
    ids=["threshold", "change", "home assistant"],
)
def test_sessions_level_off_in_memory_and_in_the_lake(tmp_path, monkeypatch, reads, settings, day_s):
    monkeypatch.setattr(Exporters, "_listen_for_births", lambda *_: None)
    site = Site(tmp_path, settings)
    site.live(days=7, day_s=day_s)

    (reader,) = set(reads)
    limit = 2 * (WAKES_PER_DAY + 2) + SPARE_SESSIONS
    assert len(reader.last_seqs) <= limit
    assert site.count_stored_sessions() <= limit


@pytest.mark.parametrize("is_clock_set_back", [False, True])
def test_no_row_is_read_again_after_sessions_were_forgotten_and_a_crash(tmp_path, reads, is_clock_set_back):
    site = Site(tmp_path, DEEP)
    site.live(days=3)
    assert site.count_stored_sessions() == WAKES_PER_DAY + 2

    reads.clear()
    if is_clock_set_back:
        site.clock = ManualClock(datetime_to_us(START))
    site.restart()
    assert reads == []


def test_positions_of_a_stream_that_no_rule_watches_any_more_are_deleted(tmp_path):
    site = Site(tmp_path, DEEP.replace('reading = "depth"', 'stream = "wells"\nreading = "value"'))
    site.live(days=5, table="wells")
    assert site.count_stored_sessions() > SPARE_SESSIONS

    site.file.write_text("")
    site.restart()
    site.restart()
    assert site.count_stored_sessions() == 0


def test_sessions_are_forgotten_without_a_failed_pass_while_another_process_publishes(tmp_path, monkeypatch):
    site = Site(tmp_path, DEEP.replace('reading = "depth"', 'stream = "wells"\nreading = "value"'))
    site.live(days=5, table="wells")
    site.file.write_text("")

    # A failed pass reloads the state, and so sends again what it has just sent.
    publish = site.lake.publish
    monkeypatch.setattr(site.lake, "publish", lambda: site.lake.snapshot().transaction)
    for _ in range(2):
        site.restart()
        publish()
        site.process.run_once()
        publish()
    assert site.count_stored_sessions() == 0
