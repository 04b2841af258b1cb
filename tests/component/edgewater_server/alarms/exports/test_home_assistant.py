"""The export to Home Assistant at a real broker: restarts, and readings that have come from Home Assistant."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from edgewater_server.alarms import status_poller
from edgewater_server.alarms.exports import home_assistant
from edgewater_server.alarms.receivers import mqtt
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, readings
from tests.support.services.mqtt_client import MqttClient
from tests.support.wait import until

MAPPING = '[[mappings]]\nname = "home"\ntopic = "statestream/+/+/state"\ndevice = "home"\nreading = "{1}.{2}"\n'
TANK = {"tank": (b"40.5", b"online")}


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(status_poller, "INTERVAL_S", 0.0)
    monkeypatch.setattr(home_assistant, "PUBLISH_INTERVAL_S", 0.0)


@contextmanager
def run_export(folder: Path, broker, keys: str = "") -> Iterator[AlarmSetup]:
    stack = AlarmSetup(folder, f'{MAPPING}[home_assistant]\nserver = "{broker.url}"\n{keys}\n')
    for device in ("home", "tank"):
        stack.lake.write({"readings": readings(40.5, device=device, ago_s=0)})
    with closing(stack.process):
        yield stack


def run_until(stack: AlarmSetup, condition: Callable[[], object], what: str) -> None:
    until(lambda: stack.process.run_once() or condition(), what=what)


def list_sensors(home: MqttClient) -> dict[str, tuple[bytes | None, bytes | None]]:
    """Return the state and the availability that Home Assistant would show for each device."""
    payloads = dict(home.received)
    configs = [json.loads(payload) for topic, payload in payloads.items() if topic.endswith("/config")]
    return {
        config["device"]["name"]: (payloads.get(config["state_topic"]), payloads.get(config["availability_topic"]))
        for config in configs
    }


def discover(stack: AlarmSetup, broker, expected) -> None:
    with MqttClient(broker.host, broker.port, "home") as home:
        home.subscribe("homeassistant/sensor/#")
        run_until(stack, lambda: list_sensors(home) == expected, f"the sensors {expected}")


def test_statestream_device_is_exported_only_by_name_and_with_a_warning(tmp_path, mosquitto) -> None:
    with run_export(tmp_path, mosquitto, 'device = ["home", "tank"]') as stack:
        discover(stack, mosquitto, TANK | {"home": (b"40.5", b"online")})
        (notice,) = stack.process.get_status_fields()["notices"]
        assert "leave home out of device" in notice["text"]

        stack.file.write_text(stack.file.read_text().replace('device = ["home", "tank"]', ""))
        stack.lake.write({"readings": readings(7, device="home", seq=10, ago_s=0)})
        discover(stack, mosquitto, TANK | {"home": (b"40.5", b"offline")})
        assert not stack.process.get_status_fields()["notices"]


def test_sensors_are_announced_again_after_each_birth_message(tmp_path, mosquitto) -> None:
    with run_export(tmp_path, mosquitto) as stack, MqttClient(mosquitto.host, mosquitto.port, "home") as home:
        home.subscribe("homeassistant/sensor/#")
        # The start and the listener's connection account for two announcements.
        for _ in range(4):
            home.received.clear()
            home.publish("homeassistant/status", b"online")
            run_until(stack, lambda: list_sensors(home) == TANK, "the announcement")

    until(lambda: "home-assistant-births" not in str(threading.enumerate()), what="the end of the listener")


@pytest.mark.parametrize("is_refused", [False, True])
def test_sensors_return_to_a_broker_that_has_lost_them(tmp_path, mosquitto, monkeypatch, caplog, is_refused) -> None:
    if is_refused:
        # Mosquitto's access file refuses no subscription, but only withholds the messages.
        monkeypatch.setattr(mqtt.Connection, "subscribe", lambda *_: False)

    with run_export(tmp_path, mosquitto) as stack:
        discover(stack, mosquitto, TANK)
        for _ in range(2):
            mosquitto.kill()
            mosquitto.start()
            discover(stack, mosquitto, TANK)
    assert ("refuses the subscription to homeassistant/status" in caplog.text) == is_refused
