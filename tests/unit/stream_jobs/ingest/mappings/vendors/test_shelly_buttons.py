"""Test that each press of a Shelly's button is also stored under that button's name."""

import json

import pytest

from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

PRESSED_S = 1_767_319_445
GEN1_PRESS = b'{"event": "SS", "event_cnt": 4}'


def make_notification(*events):
    params = {"ts": PRESSED_S, "events": [{"component": component, "event": event} for component, event in events]}
    return json.dumps({"src": "i4-a1", "method": "NotifyEvent", "params": params}).encode()


def test_gen1_press_is_stored_by_its_button_beside_the_messages_fields():
    decoder = make_decoder('preset = "shelly1"')
    for button in (0, 2, 2, 2):  # The decoder learns the layout of messages that repeat.
        assert list_rows(decoder.decode(f"shellies/hall/input_event/{button}", GEN1_PRESS, RECEIVED_US)) == [
            ("hall", RECEIVED_US, "event_cnt", 4),
            ("hall", RECEIVED_US, "event", "SS"),
            ("hall", RECEIVED_US, f"input_event.{button}", "SS"),
        ]


@pytest.mark.parametrize(
    ("topic", "payload", "readings"),
    [
        ("input_event/0", b'{"event": "", "event_cnt": 0}', {"event": "", "event_cnt": 0}),
        ("input_event/0", b"1", {"input_event-0": 1}),
        ("input_event/0", b"", {}),
        ("status", b'{"event": "S"}', {"event": "S"}),
    ],
)
def test_gen1_message_without_a_press_gets_no_further_reading(topic, payload, readings):
    assert read_values(make_decoder('preset = "shelly1"'), f"shellies/hall/{topic}", payload) == readings


def test_gen2_stores_every_press_of_a_notification_at_its_time():
    events = [("input:1", "btn_up"), ("sys", "config_changed"), ("input:0", "long_push"), ("input:1", "single_push")]
    decoder = make_decoder('preset = "shelly"\ndevice = "{field:src}"')

    rows = list_rows(decoder.decode("hall/events/rpc", make_notification(*events), RECEIVED_US))

    assert {row[:2] for row in rows} == {("i4-a1", PRESSED_S * 1_000_000)}
    fields = []
    for index, (component, event) in enumerate(events):
        fields += [(f"events.{index}.component", component), (f"events.{index}.event", event)]
    presses = [("input:1.event", "btn_up"), ("input:0.event", "long_push"), ("input:1.event", "single_push")]
    assert [row[2:] for row in rows] == fields + presses


@pytest.mark.parametrize(
    "params", [7, {"events": 7}, {"events": [7, {"event": "btn_up"}, {"component": "input:0", "event": ["btn_up"]}]}]
)
def test_gen2_events_of_another_layout_are_stored_only_as_they_came(params):
    payload = json.dumps({"params": params}).encode()
    plain = make_decoder('topic = "#"\ndevice = "{0}"\nitems = "params"')

    readings = read_values(make_decoder('preset = "shelly"'), "hall/events/rpc", payload)

    assert readings
    assert readings == read_values(plain, "hall/events/rpc", payload)


@pytest.mark.parametrize(
    ("keys", "readings"),
    [
        ('fields = ["input:0.event"]', {"input:0.event": "single_push"}),
        ('fields = ["switch:0"]', {}),
        ('ignore = ["events", "input:0"]', {}),
        ('ignore = ["events"]\nnames = { "input:0.event" = "bell" }\nvalues = { single_push = 1 }', {"bell": 1}),
        ('items = "params.events"\nreading = "{field:component}"\nvalue = "event"', {"input:0": "single_push"}),
    ],
)
def test_keys_of_the_mapping_apply_to_a_press(keys, readings):
    decoder = make_decoder(f'preset = "shelly"\n{keys}')
    assert read_values(decoder, "hall/events/rpc", make_notification(("input:0", "single_push"))) == readings


def test_mapping_with_columns_writes_one_row_for_a_press():
    columns = 'columns = { event = "string", "input_event.0" = "string" }'
    decoder = make_decoder(f'preset = "shelly1"\nstream = "s"\n{columns}')

    items = decoder.decode("shellies/hall/input_event/0", GEN1_PRESS, RECEIVED_US)

    assert [[*item.row] for item in items] == [["SS", None]]
