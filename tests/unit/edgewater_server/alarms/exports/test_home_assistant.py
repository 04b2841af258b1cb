"""The availability and the device classes of Home Assistant's sensors."""

import time
from datetime import UTC, datetime, timedelta

import pyarrow as pa

from edgewater.system.clock import ManualClock, read_utc
from edgewater_server.alarms.definition.config import HOME_ASSISTANT
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.exports.home_assistant import PUBLISH_INTERVAL_S, HomeAssistantPublisher
from edgewater_server.alarms.receivers.destinations import DestinationBook
from lake.commits import open_commits
from lake.devices.selector import ALL
from lake.tables.schema import READINGS


class Home:
    """A publisher, and the retained messages that a broker would have from it. Each device has one reading."""

    def __init__(self, folder, **units: str) -> None:
        self._clock = ManualClock(time.time_ns() // 1000)
        self._units = units
        lake, at = open_commits(folder / "lake", create=True), datetime.now(UTC)
        row = {"ts": at, "received_at": at, "epoch": 1, "seq": 1, "row": 0, "name": "x", "value": 1.0}
        lake.write({"readings": pa.Table.from_pylist([row | {"device": device} for device in units], READINGS)})
        self._lake = lake
        self._row = row
        self._snapshot = lake.snapshot()
        receivers = {HOME_ASSISTANT: Receiver(HOME_ASSISTANT, "mqtt", ("home",))}
        self._outbox = NotificationOutbox(
            self._snapshot, DestinationBook(folder / "book"), receivers, Timeline(self._clock)
        )
        self._publisher = HomeAssistantPublisher(ALL, "home", at, self._clock)
        self._retained = {}
        self.expected = {}
        self.settings = {}

    def _get_details(self, device: str) -> dict[str, str]:
        details = {"x.unit": self._units[device], "expected": self.expected.get(device, "yes")}
        return details | self.settings.get(device, {})

    def publish(self, after_s=PUBLISH_INTERVAL_S, alarmed=(), **states: str) -> dict[str, str]:
        """Run the publisher with these devices in the bridge's list, and return each sensor's availability."""
        self._clock.advance(after_s)
        devices = [{"device": name, "silent": to == "silent", "ended": to == "ended"} for name, to in states.items()]
        self._publisher.enqueue_updates(
            self._snapshot,
            self._get_details,
            self._outbox,
            read_utc(self._clock),
            presence={"devices": devices},
            silent_devices=alarmed,
        )
        for waiting in self._outbox.waiting.values():
            self._retained |= {message.topic: message.document for message in waiting.values()}
            waiting.clear()
        return {name: self._retained[config["availability_topic"]] for name, config in self.configs().items()}

    def send(self, device: str, values_by_hours_ahead: dict[int, float]) -> float:
        """Publish a batch that arrives a second after the last one, and return the state of the sensor."""
        at = self._row["received_at"] + timedelta(seconds=1)
        self._row |= {"device": device, "received_at": at, "seq": self._row["seq"] + 1}
        rows = [
            self._row | {"ts": at + timedelta(hours=hours), "value": value}
            for hours, value in values_by_hours_ahead.items()
        ]
        self._lake.write({"readings": pa.Table.from_pylist(rows, READINGS)})
        self._snapshot = self._lake.snapshot()
        self.publish()
        return self._retained[self.configs()[device]["state_topic"]]

    def configs(self):
        return {value["device"]["name"]: value for topic, value in self._retained.items() if topic.endswith("/config")}


def test_sensor_is_unavailable_only_while_its_device_is_silent(tmp_path) -> None:
    home = Home(tmp_path, a="", b="")
    assert home.publish(a="alive") == {"a": "online", "b": "online"}
    assert home.publish(a="silent") == {"a": "offline", "b": "online"}
    assert home.publish(a="alive", b="alive", alarmed=["b"]) == {"a": "online", "b": "offline"}
    assert home.publish(3600, a="alive", b="alive") == {"a": "online", "b": "online"}
    assert home.publish(a="ended") == {"a": "offline", "b": "offline"}


def test_value_from_the_future_is_the_state_only_until_a_later_one_arrives(tmp_path) -> None:
    home = Home(tmp_path, a="")
    batches = ({5: 2}, {0: 3}, {0: 4, 5: -1}, {-1: -1}, {48: 5}, {2: 6})
    assert [home.send("a", batch) for batch in batches] == [2, 3, 4, 4, 5, 6]


def test_sensor_of_a_retired_device_is_unavailable(tmp_path) -> None:
    home = Home(tmp_path, a="", b="")
    assert home.publish(a="alive") == {"a": "online", "b": "online"}
    home.expected["a"] = "retired"
    assert home.publish() == {"a": "offline", "b": "online"}


def test_device_class_is_set_only_where_the_unit_tells_it(tmp_path) -> None:
    home = Home(tmp_path, boiler="°C", meter="kWh", tank="%")
    home.publish()
    assert {name: (config.get("device_class"), config["state_class"]) for name, config in home.configs().items()} == {
        "boiler": ("temperature", "measurement"),
        "meter": ("energy", "total_increasing"),
        "tank": (None, "measurement"),
    }


def test_state_class_follows_the_declaration_of_a_counter(tmp_path) -> None:
    home = Home(tmp_path, grid="kWh", water="m³", rain="mm")
    for device, restarts in {"grid": "never", "water": "never", "rain": "daily"}.items():
        home.settings[device] = {"x.kind": "counter", "x.restarts": restarts}
    home.publish()

    state_classes = {name: config["state_class"] for name, config in home.configs().items()}
    assert state_classes == {"grid": "total", "water": "total", "rain": "total_increasing"}
