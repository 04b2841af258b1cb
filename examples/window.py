"""Turn the MQTT messages of window sensors into events, and count how many windows are open.

Run it:  edgewater agent run examples/window.py --device house --mqtt mqtt://127.0.0.1:1883
Then publish {"open": true} to house/kitchen/window at that broker.
"""

from __future__ import annotations

from typing import Any

from edgewater import Message, on_stream, on_topic

OPEN: set[str] = set()


@on_topic("house/+/window", stream="windows")
async def window(message: Message) -> dict[str, Any]:
    """Return one row per message. A payload that is not JSON or lacks `open` fails only this call."""
    room = message.topic.split("/")[1]
    return {"ts": message.time_us, "room": room, "open": bool(message.json()["open"])}


@on_stream("windows")
def open_windows(rows: list[dict[str, Any]]) -> int:
    """Return the number of open windows. A returned number becomes a reading that is named after the function."""
    for row in rows:
        if row["open"]:
            OPEN.add(row["room"])
        else:
            OPEN.discard(row["room"])
    return len(OPEN)
