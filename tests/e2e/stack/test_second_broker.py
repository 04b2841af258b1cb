"""The bridge of `up` subscribes at a second broker."""

from __future__ import annotations

from pathlib import Path

from edgewater.system.status_file import read_status
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until


def test_mqtt_5_for_a_second_broker_leaves_the_own_broker_connected(mosquitto: Mosquitto, tmp_path: Path) -> None:
    settings = tmp_path / "edgewater.toml"
    settings.write_text(f'[bridge]\nmqtt = "{mosquitto.url}"\nmqtt_version = "5"\n')
    ports = "--mqtt-port", "0", "--http-port", "0"
    stack = RunningStack(tmp_path / "data", "--config", str(settings), *ports)

    def list_broker_states() -> list[str]:
        return [broker["state"] for broker in read_status(stack.directory / "run", "bridge")["brokers"]]

    with stack.start().product:
        until(lambda: list_broker_states() == ["connected", "connected"], what="both brokers")
    (log,) = stack.directory.glob("*/bridge.log")
    assert f"{mosquitto.port} with MQTT 5" in log.read_text()
