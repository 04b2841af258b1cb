"""A plug that obeys and reports as Tasmota does."""

import time
from typing import Any

from tests.support.services.mqtt_client import MqttClient

TASMOTA_MAPPING = '[[mappings]]\nname = "tasmota"\npreset = "tasmota"\ntopic = "stat/+/POWER"\n'


def format_plug_control(name: str) -> str:
    """Return the settings of a control with the name of its plug."""
    return f"""[controls.{name}]
device = "{name}"
mqtt = "cmnd/{{device}}/POWER"
on = "ON"
off = "OFF"
default = "off"
confirm = "POWER"
"""


class TasmotaPlug(MqttClient):
    """The plug `name`. `switched_s` is the monotonic time at which `power` last changed."""

    def __init__(self, port: int, name: str, **options: Any) -> None:
        self.name = name
        self.power = "OFF"
        self.switched_s = 0.0
        super().__init__("127.0.0.1", port, name, **options)
        assert self.subscribe(f"cmnd/{name}/#", qos=0)

    def _on_message(self, client: Any, data: Any, message: Any) -> None:
        super()._on_message(client, data, message)
        if (power := message.payload.decode()) != self.power:
            self.switched_s = time.monotonic()
            self.power = power
        self.report()

    def report(self) -> None:
        self.publish(f"stat/{self.name}/POWER", self.power.encode(), qos=0, wait=False)
