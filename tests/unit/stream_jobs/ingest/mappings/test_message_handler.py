"""The alerts and dead letters of a running mapping."""

import pytest

from edgewater.protocol.dead_letter_records import RATE_MAX, decode_dead_letter
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.dead_letter_encoder import DeadLetterEncoder
from stream_jobs.ingest.mappings.decoding.payloads import PAYLOAD_BYTES_MAX
from stream_jobs.ingest.mappings.message_handler import MappingMessageHandler
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder


@pytest.mark.parametrize(
    ("keys", "time", "alerts"),
    [('time = "t"', "1970-01-01T00:05Z", 1), ('time = "t"', "2026-12-27T18:00Z", 0), ("", "1970-01-01T00:05Z", 0)],
)
def test_unset_clock_is_reported_once_if_the_mapping_names_its_field(keys, time, alerts):
    clock = ManualClock()
    texts = []
    mapping = make_decoder(f'topic = "#"\ndevice = "{{0}}"\n{keys}').mapping
    handler = MappingMessageHandler(mapping, 65536, clock, texts.append, DeadLetterEncoder(clock, print), print)
    for _ in range(3):
        handler.handle("soil", f'{{"t": "{time}", "moisture": 21}}'.encode(), RECEIVED_US)
        handler.report_activity()
    assert ["got the time of receipt" in text for text in texts] == [True] * alerts


def make_handler(keys, encoder, alerts):
    mapping = make_decoder(f'topic = "#"\ndevice = "d"\n{keys}').mapping
    return MappingMessageHandler(mapping, PAYLOAD_BYTES_MAX, ManualClock(), alerts.append, encoder, print)


def test_useless_key_is_reported_at_the_start():
    alerts = []
    make_handler('timezone = "UTC"', DeadLetterEncoder(ManualClock(), print), alerts)
    assert alerts == ["mapping m: `timezone` has no effect, because the mapping has no `time` (m.toml:5)"]


def test_faulty_mapping_uses_up_only_its_own_dead_letters():
    alerts = []
    encoder = DeadLetterEncoder(ManualClock(), alerts.append)
    letters = [encoder.encode("faulty", "t", b"{", "broken", RECEIVED_US) for _ in range(RATE_MAX + 2)]
    assert letters.count(None) == 2
    assert encoder.encode("other", "t", b"{", "broken", RECEIVED_US) is not None
    assert [alert.partition(":")[0] for alert in alerts] == ["mapping faulty"]


def test_letter_for_a_part_is_not_in_the_form_that_earlier_releases_replay():
    handler = make_handler("", DeadLetterEncoder(ManualClock(), print), [])
    (item,), (record,) = handler.handle("t", b'{"a": 1e999, "b": 1}', RECEIVED_US)
    letter = decode_dead_letter(record)
    assert item.readings == {"b": 1}
    assert letter.payload == b'{"left_out":["0:a"],"message_bytes":20}\n{"a": 1e999, "b": 1}'
    assert letter.reason == "part of a message of mapping m: field 'a' is beyond what float64 can hold"
    assert (handler.counts.values_left_out, handler.counts.dead_letters, handler.counts.ignored) == (1, 1, 0)


def test_message_is_kept_whole_if_no_letter_has_room_for_the_paths():
    handler = make_handler("", DeadLetterEncoder(ManualClock(), print), [])
    payload = b'{"b": 1, "%s": [%s]}' % (b"a" * 1000, b",".join([b"1e999"] * 600))
    items, (record,) = handler.handle("t", payload, RECEIVED_US)
    assert items == []
    assert decode_dead_letter(record).payload == payload
