"""Test what becomes of a message in which a mapping finds no value."""

import json

import pytest

from edgewater.errors import DecodeError
from edgewater.protocol.dead_letter_records import TEXT_CHARACTERS_MAX
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder

PLAIN = 'topic = "shop/#"\ndevice = "{1}"\n'
ORDERS = PLAIN + 'stream = "orders"\ncolumns = { id = "string", cents = "int64" }\n'
CHANGES = PLAIN + 'stream = "orders"\ncolumns = { id = { type = "string", field = "after.id" } }\n'
NAMED = PLAIN + 'items = "metrics"\nreading = "{field:name}"\n'


def decode(keys, message, topic="shop/a"):
    payload = message if isinstance(message, bytes) else json.dumps(message).encode()
    return make_decoder(keys).decode(topic, payload, RECEIVED_US)


@pytest.mark.parametrize(
    ("keys", "message", "reason"),
    [
        (ORDERS, {"schema": {"id": 1}, "payload": {"id": "a"}}, "are schema.id, payload.id; .* such as .payload.id"),
        (ORDERS, {"payload": {"before": {"id": "a"}, "after": {"id": "b"}}}, "such as .payload.after.id"),
        (ORDERS, [{"other": 1}, {"other": 2}], "fields are other; correct `columns`"),
        (ORDERS, {"other": None}, "fields are other;"),
        (ORDERS, {}, "it has no fields"),
        (ORDERS, b"hello", "it has no fields"),
        (CHANGES, {"after": {"key": 1}}, "fields are after.key;"),
        (CHANGES, {"after": "text"}, "fields are after;"),
        (PLAIN + 'fields = ["power"]', {"Power": 1}, "fields are Power; correct `fields`"),
        (PLAIN + 'items = "meters.*"', {"devices": [{"power": 1}]}, "fields are devices; correct `items`,"),
        (NAMED, {"metrics": [{"name": "flow", "amount": 3}]}, "correct `items` or `value`"),
    ],
)
def test_message_without_any_mapped_field_is_rejected_unless_it_may_be_skipped(keys, message, reason):
    with pytest.raises(DecodeError, match=f"{reason}.*skip_unmatched = true"):
        decode(keys, message)
    assert decode(f"{keys}\nskip_unmatched = true", message) == []


@pytest.mark.parametrize(
    ("keys", "message", "rows"),
    [
        (ORDERS, {"id": None}, [(None, None)]),
        (ORDERS, [{"cents": None}, {"other": 1}, {"id": "a"}], [(None, None), ("a", None)]),
        (CHANGES, {"before": {"id": "a"}, "after": None}, [(None,)]),
        (ORDERS + 'items = "after"', {"before": {"cost": 1}, "after": None}, [(None, None)]),
        (ORDERS + 'items = "lines"', {"lines": [{"id": None}]}, [(None, None)]),
    ],
)
def test_null_field_or_parent_gives_a_row_of_nulls_unless_it_may_be_skipped(keys, message, rows):
    assert [item.row for item in decode(keys, message)] == rows
    assert [item.row for item in decode(f"{keys}\nskip_unmatched = true", message)] == [row for row in rows if any(row)]


def test_row_of_nulls_has_the_key_of_its_record():
    keys = 'kafka = "shop"\nstream = "orders"\ncolumns = { id = "key", cents = "int64" }'
    assert [item.row for item in decode(keys, {"cents": None})] == [("a", None)]


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        (ORDERS, b""),
        (ORDERS, []),
        (ORDERS + 'items = "lines"', {"shop": 1, "lines": []}),
        (ORDERS + 'items = "shops.*.lines"', {"shops": [{"name": "a", "lines": []}]}),
        (PLAIN, {"power": None}),
        (PLAIN + 'ignore = ["uptime"]', {"uptime": 1}),
        (PLAIN + 'fields = ["power"]', {"power": None, "uptime": 1}),
        (NAMED, {"metrics": [{"name": "flow", "value": None}]}),
    ],
)
def test_message_that_is_empty_or_dropped_by_name_is_no_fault(keys, message):
    assert decode(keys, message) == []


def test_availability_message_is_no_fault():
    assert decode(ORDERS, {"state": "offline"}, "shop/a/availability") == []
    with pytest.raises(DecodeError, match="fields are state"):
        decode(ORDERS, {"state": "paid"}, "shop/a/status")


@pytest.mark.parametrize(
    ("keys", "topic", "payload"),
    [
        ('preset = "zigbee2mqtt"', "zigbee2mqtt/hall", b'{"battery": 90}'),
        (PLAIN + 'format = "influx"', "shop/a", b"hall battery=90"),
    ],
)
def test_preset_and_line_protocol_skip_unless_the_user_asks_for_dead_letters(keys, topic, payload):
    keys += '\nstream = "buttons"\ncolumns = { action = "string" }\n'
    assert decode(keys, payload, topic) == []
    with pytest.raises(DecodeError, match="nothing in the message is mapped"):
        decode(keys + "skip_unmatched = false", payload, topic)


def test_reason_keeps_its_advice_however_many_fields_there_are():
    with pytest.raises(DecodeError, match=r"and more; .*skip_unmatched") as raised:
        decode(ORDERS, {f"\ud800{number}{'x' * 500}": 1 for number in range(50)})
    assert len(str(raised.value).encode()) < TEXT_CHARACTERS_MAX - len("mapping : ") - 48
