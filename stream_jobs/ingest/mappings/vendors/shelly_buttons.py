"""Name each press of a Shelly's button after that button. No I/O.

A message has the press in a field whose name is the same for all buttons. These functions return further messages, in
which the button is part of the name.
"""

from typing import Any

from stream_jobs.ingest.mappings.decoding.items import Item

_GEN2_PRESSES = ("btn_down", "btn_up", "single_push", "double_push", "triple_push", "long_push")


def list_gen1_presses(topic: str, message: Any) -> list[Any]:
    """Return the reading `input_event.2` for {"event": "S", ...} on shellies/DEVICE/input_event/2."""
    press = message.get("event") if isinstance(message, dict) else None
    if not isinstance(press, str) or not press:  # The event is empty until the first press.
        return []

    button = topic.rpartition("/")[2]
    return [{"input_event": {button: press}}]


def list_gen2_presses(_topic: str, params: Item) -> list[Any]:
    """Return the reading `input:0.event` for each {"component": "input:0", "event": "single_push"} in `events`."""
    events = params.value.get("events") if isinstance(params.value, dict) else None
    if not isinstance(events, list):
        return []

    presses = []
    for event in events:
        if not isinstance(event, dict) or event.get("event") not in _GEN2_PRESSES:
            continue
        button = event.get("component")
        if isinstance(button, str) and button:
            # A press takes its time from `params`, like the message's other readings.
            presses.append(Item({button: {"event": event["event"]}}, (params.value, *params.outer)))
    return presses
