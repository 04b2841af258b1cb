"""The invalidation journal must report every change, also after checkpoints and commits of older releases."""

import json
import random

import msgspec
import pyarrow as pa
import pytest

from lake.commits import open_commits
from lake.derived.plan import DAY_US
from lake.maintenance.scheduler import Maintenance
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint
from lake.transaction_log.invalidations import RETENTION_NOTE, Journal
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import Column, File, RemovedFile, TableChange, encode_checksummed
from lake.transaction_log.regions import EVERYTHING, Span
from lake.user_transactions.transaction import transact

COLUMNS = (Column("ts", "timestamp"), Column("device", "string"))


def make_rows(*rows):
    days, devices = zip(*rows, strict=True)
    return pa.table({"ts": pa.array([day * DAY_US for day in days], pa.timestamp("us", "UTC")), "device": devices})


def day_span(day, device):
    return Span(day * DAY_US, day * DAY_US + 1, (device,))


def test_journal_has_appended_and_deleted_rows_but_not_compacted_ones(tmp_path):
    with open_commits(tmp_path, create=True) as lake:
        for day in range(9):
            last = lake.write({"events": make_rows((day, "a"), (day, "b"))})
        maintenance = Maintenance(lake)
        while maintenance.step():
            pass
        assert len(lake.snapshot().files("events")) == 1
        assert lake.snapshot().journal.find_changes("events", last) == ()
        transact(lake, lambda change: change.delete("events", "device = 'b' AND day(ts) = 4"), 60)
        lake.write({"events": make_rows((500, "c"))})
    with open_commits(tmp_path) as other:
        assert other.snapshot().journal.find_changes("events", last) == (day_span(3, "b"), day_span(500, "c"))


def test_long_journal_stays_small_complete_and_exact_for_the_last_commit(seed):
    chance, journal, days = random.Random(seed), Journal(), {}
    for number in range(1, 1500):
        days[number] = chance.randrange(9000)
        journal.record(number, "t", TableChange(invalidates=(day_span(days[number], "a"),)), COLUMNS, None)
    journal = msgspec.json.decode(msgspec.json.encode(journal.compact()), type=Journal)
    assert sum(len(region) for _, region in journal.tables["t"]) <= 128
    assert journal.find_changes("t", 1498) == (day_span(days[1499], "a"),)
    for after in (0, 700, 1400, 1490):
        region = journal.find_changes("t", after)
        assert all(any(s.start <= days[n] * DAY_US < s.end for s in region) for n in range(after + 1, 1500))


BOUNDS = {"minValues": {"ts": "1970-01-02T00:00:00.000Z"}, "maxValues": {"ts": "1970-01-03T00:00:00.000Z"}}


@pytest.mark.parametrize(
    ("change", "note", "expected"),
    [
        (
            TableChange(adds=(File("f", 1, BOUNDS | {"nullCount": {"ts": 0}}),)),
            None,
            (Span(DAY_US - 10**6, 2 * DAY_US + 10**6),),
        ),
        (TableChange(adds=(File("f", 1, BOUNDS | {"nullCount": {"ts": 1}}),)), None, EVERYTHING),
        (TableChange(adds=(File("f", 1, {"numRecords": 1}),)), None, EVERYTHING),
        (TableChange(removes=(RemovedFile("f", 1),)), None, EVERYTHING),
        (TableChange(removes=(RemovedFile("f", 1),)), RETENTION_NOTE, ()),
        (TableChange(removes=(RemovedFile("f", 1),), data_change=False), "compaction", ()),
    ],
)
def test_commit_of_an_older_release_invalidates_at_least_its_rows(change, note, expected):
    journal = Journal()
    journal.record(1, "t", change, COLUMNS, note)
    assert journal.find_changes("t", 0) == expected


def test_checkpoint_without_deletions_counts_every_change_as_one(tmp_path):
    with open_commits(tmp_path, create=True) as lake:
        lake.write({"events": make_rows((1, "a"))})
        content = lake.coordinator.read_state(encode_checkpoint)
    members = {name: value for name, value in json.loads(content).items() if name not in ("deletions", "crc32")}

    current = decode_checkpoint(content, members["number"], LakeParameters())
    older = decode_checkpoint(encode_checksummed(members), members["number"], LakeParameters())
    assert current.deletions.find_changes("events", 0) == ()
    assert older.deletions.find_changes("events", 0) == (day_span(1, "a"),)


def test_checkpoint_of_an_older_release_invalidates_everything_before_it(tmp_path):
    state = LogState(LakeParameters())
    with open_commits(tmp_path, create=True) as lake:
        published = lake.write({"events": make_rows((1, "a"))})
        lake.commit(lake.prepare({"events": make_rows((2, "a"))}))
        for record, _ in lake.records():
            state.apply(record)
    content = encode_checkpoint(state)
    assert decode_checkpoint(content, state.number, LakeParameters()).journal.find_changes("events", 0) != EVERYTHING
    members = {name: value for name, value in json.loads(content).items() if name not in ("invalidations", "crc32")}
    journal = decode_checkpoint(encode_checksummed(members), state.number, LakeParameters()).journal
    assert journal.find_changes("events", published - 1) == EVERYTHING
    assert journal.find_changes("events", published) == (day_span(2, "a"),)
