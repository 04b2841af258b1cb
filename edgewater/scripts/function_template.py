"""Templates for `edgewater functions new` and `init`: an example function file and its test.

Edgewater's tests run both generated files unchanged.
"""

from __future__ import annotations

_FUNCTIONS = '''"""Functions of this device. Check them:  edgewater functions check NAME.py
Run them:  edgewater up, if edgewater.toml lists this file, or else edgewater up NAME.py
On another machine:  edgewater agent run NAME.py --device my-device --mqtt mqtt://127.0.0.1:1883
"""

from edgewater import every, on_topic


# Called every 10 seconds. Return a dict of readings (name -> number), or one number, which is named after the function.
# With timeout=, the agent restarts the function if a call takes over 5 seconds, or if its calls keep failing.
@every(10, timeout=5)
def NAME():
    temperature = 21.5  # read your sensor here
    return {"temperature": temperature}


# Called with each MQTT message on a topic; + matches one level and # all remaining levels.
# message.topic is a str and message.payload is bytes; message.text() and message.json() decode the payload.
@on_topic("sensors/+/temperature")
def NAME_sensors(message):
    place = message.topic.split("/")[1]
    return {f"{place}_temperature": float(message.text())}


# Rows with custom columns go to their own stream, which becomes a table. A row is a dict or a dataclass of numbers,
# strings, booleans, None and datetimes with a time zone. Return one row, a list of rows, or None.
@on_topic("doors/#", stream="NAME_events")
def NAME_doors(message):
    door = message.json()
    return {"door": message.topic, "open": door["open"], "user": door.get("user")}
'''

_TEST = '''"""Test of NAME.py:  python -m pytest test_NAME.py"""

from pathlib import Path

import pytest

from edgewater.testing import FunctionKit


@pytest.fixture
def kit():
    """Run the functions of NAME.py on a simulated clock, without any services."""
    with FunctionKit(Path(__file__).with_name("NAME.py")) as function_kit:
        yield function_kit


def test_the_timer_is_called_every_10_seconds(kit):
    kit.advance(25)  # calls at 0, 10 and 20 s
    rows = kit.rows("readings")
    assert [(row["name"], row["value"]) for row in rows] == [("temperature", 21.5)] * 3


def test_a_message_becomes_a_reading(kit):
    kit.publish("sensors/kitchen/temperature", "19.5")
    assert [(row["name"], row["value"]) for row in kit.rows()] == [("kitchen_temperature", 19.5)]


def test_a_door_becomes_a_row(kit):
    kit.publish("doors/front", {"open": True, "user": "Ada"})
    (row,) = kit.rows("NAME_events")
    assert (row["door"], row["open"], row["user"]) == ("doors/front", True, "Ada")


def test_nonsense_is_an_error(kit):
    with pytest.raises(ValueError, match="could not convert"):
        kit.publish("sensors/kitchen/temperature", "warm")
'''


def render_function_file(name: str) -> str:
    """Return the contents of `<name>.py`."""
    return _FUNCTIONS.replace("NAME", name)


def render_test_file(name: str) -> str:
    """Return the contents of `test_<name>.py`."""
    return _TEST.replace("NAME", name)
