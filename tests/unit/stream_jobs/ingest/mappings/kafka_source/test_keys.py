"""Test what a mapping makes of the keys and tombstones of a Kafka topic."""

from pathlib import Path

import pytest

from edgewater.errors import RejectError, SettingsError
from edgewater.protocol.names import device_to_key
from edgewater.status.ingest import MappingStatus
from stream_jobs.dead_letters.mapped_messages import decode_letter
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.kafka_source.tied_times import BLOCK_RECORDS
from stream_jobs.kafka.client import SourceOffset
from tests.support.data.kafka_runs import AT_US, Run, Topic

COLUMNS = 'stream = "discounts"\ncolumns = { id = "key", percent = "int64" }\n'
VALUE = b'{"percent": 20}'


def test_mapping_without_device_gives_each_key_a_device_from_which_it_returns():
    keys = [
        "M\u00fcller".encode(),
        "M\u00f6ller".encode(),
        b"eu/17",
        b"eu/18",
        b"\xff",
        rb"\xff",
        rb"\x5c",
        b"\0\7",
        b"oak",
    ]
    run = Run("").read(Topic(*((key, VALUE) for key in keys)))
    assert [device_to_key(device) for (device,) in run.list_cells("device")] == keys
    assert not run.alerts


def test_plain_value_is_named_after_the_topic():
    assert Run("").read(Topic((b"a@b", b"21.5"))).list_cells("device", "name") == [("k--a_40b", "shop")]


@pytest.mark.parametrize("keys", ["", 'topic = "#"'])
@pytest.mark.parametrize(("key", "reason"), [(None, "has no key"), (b"x" * 20_000, "16384 bytes")], ids=["no", "long"])
def test_record_whose_key_names_no_device_is_a_dead_letter(keys, key, reason):
    run = Run(keys).read(Topic((key, VALUE)))
    assert not run.batches
    assert [reason in letter.reason for letter in run.letters] == [True]


def test_replay_of_a_dead_letter_finds_the_device_of_its_key_or_refuses():
    keys = [b"\xff/\\xff", b"x" * 600]
    run = Run("").read(Topic(*((key, b"{") for key in keys)))

    def replay(letter):
        stored = {"topic": letter.topic, "reason": letter.reason, "received_us": AT_US}
        return decode_letter([run.mapping], 1000, payload=VALUE, enrollment=None, **stored).items

    assert [device_to_key(item.device) for item in replay(run.letters[0])] == keys[:1]
    with pytest.raises(RejectError, match="only the start of its record's key"):
        replay(run.letters[1])


@pytest.mark.parametrize("device", ["", 'device = "{1}"', 'device = "all"'])
def test_key_column_has_the_text_of_the_whole_key(device):
    keys = ["M\u00fcller".encode(), b"eu/17", rb"a\b", b"a\xff"]
    run = Run(COLUMNS + device).read(Topic(*((key, VALUE) for key in keys), (b"other", b'{"a": 1}')))
    assert run.list_cells("id") == [("M\u00fcller",), ("eu/17",), (r"a\b",), (r"a\xff",)]


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ('topic = "a"\ndevice = "a"\n' + COLUMNS, "is for a mapping of a Kafka topic"),
        ('kafka = "a"\nstream = "s"\ncolumns = { id = "key" }', "has only the key"),
        ('kafka = "a"\nstream = "s"\ncolumns = { id = { type = "key", field = "a" } }', "remove `field`"),
        ('topic = "a"', "has no device"),
    ],
)
def test_key_is_refused_where_it_cannot_work(keys, error):
    with pytest.raises(SettingsError, match=error):
        parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{keys}')


@pytest.mark.parametrize("keys", ["", 'device = "{1}"', 'device = "{-1}"\ntime = "at"', 'topic = "+"\ndevice = "{0}"'])
def test_tombstone_is_a_row_of_nulls_with_its_key_and_an_empty_payload_is_none(keys):
    run = Run(COLUMNS + keys).read(Topic((b"oak", None, 5), (b"oak", b"", 6)))
    assert run.list_cells("device", "ts", "id", "percent") == [("oak", AT_US + 5000, "oak", None)]
    assert not run.alerts
    assert not run.letters


@pytest.mark.parametrize("keys", ["", COLUMNS + 'device = "{0}"', COLUMNS + 'device = "{1}-{field:site}"'])
def test_tombstone_gives_no_row_for_readings_or_a_device_that_is_not_from_the_key(keys):
    assert not Run(keys).read(Topic((b"oak", None))).batches


def test_later_offset_of_a_key_wins_a_tie_and_other_times_stay():
    topic = Topic((b"oak", VALUE), (b"elm", VALUE), (b"oak", None), (b"oak", VALUE), (b"oak", None, 1))
    assert Run(COLUMNS).read(topic).list_cells("ts") == [(AT_US + delay,) for delay in (0, 0, 1, 2, 1000)]


@pytest.mark.parametrize("first", [0, 3 * BLOCK_RECORDS - 2, 3 * BLOCK_RECORDS - 1])
def test_tie_is_broken_across_a_restart_and_a_killed_chunk_gives_the_same_batches(first):
    topic = Topic((b"oak", VALUE), (b"oak", VALUE), (b"oak", None), first=first)
    topic.position = SourceOffset(first + 2)
    killed = Run(COLUMNS).read(topic)
    assert killed.list_cells("ts", "percent") == [(AT_US + 2, None)]

    (before,), (after,) = killed.batches, Run(COLUMNS).read(topic).batches
    assert (after.epoch, after.seq, after.body) == (before.epoch, before.seq, before.body)


def test_keys_that_share_a_device_keep_its_name_and_are_a_lasting_problem():
    run = Run('device = "{1}"').read(Topic(("M\u00fcller".encode(), VALUE), ("M\u00f6ller".encode(), VALUE)))
    assert run.list_cells("device") == [("M-ller",)] * 2

    run.clock.advance(86_400)
    status = MappingStatus(mappings=[{"mapping": "m", "message_problems": run.handler.list_problems()}])
    (problem,) = [problem for problem in status.find_problems("mapping") if problem.cause == "shared-device"]
    assert "as one device, M-ller; remove `device`" in problem.text
