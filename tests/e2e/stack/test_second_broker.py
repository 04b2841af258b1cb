"""The services of `up` use a second broker beside its own."""

import subprocess
from pathlib import Path

import pytest

import lake
from edgewater.status.status_file import read_status
from tests.support.processes import edgewater
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

FUNCTION = """\
from edgewater import every

@every(0.5)
def boiler():
    return {"temperature": 70}
"""
MQTT_5_SETTINGS = """\
[agent]
mqtt_version = "5"

[mapping]
mqtt_version = "5"

[[mappings]]
name = "own"
topic = "plant/+"
device = "{{1}}"

[[mappings]]
name = "second"
mqtt = "{url}"
topic = "plant/+"
device = "{{1}}"
"""


@pytest.mark.extended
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


def test_mappings_functions_and_imports_reach_the_own_broker_with_mqtt_5(mosquitto: Mosquitto, tmp_path: Path) -> None:
    settings, function, table = (tmp_path / name for name in ("edgewater.toml", "boiler.py", "imported.csv"))
    settings.write_text(MQTT_5_SETTINGS.format(url=mosquitto.url))
    function.write_text(FUNCTION)
    table.write_text("time,level\n2026-01-01T08:00Z,1\n")
    options = "--config", str(settings), "--device", "boiler", "--mqtt-port", "0", "--http-port", "0"
    stack = RunningStack(tmp_path / "data", str(function), *options)

    def publish_and_list_devices() -> list[str]:
        for name, port in (("own", read_status(stack.directory / "run", "mqtt")["port"]), ("second", mosquitto.port)):
            with MqttClient("127.0.0.1", port, name) as sensor:
                sensor.publish(f"plant/{name}", b'{"level": 1}')
        with lake.open(stack.directory / "lake") as tables:
            return tables.query("SELECT DISTINCT device FROM readings ORDER BY ALL").arrow()["device"].to_pylist()

    with stack.start().product:
        command = edgewater("import", table, "--dir", stack.directory, "--config", settings)
        subprocess.run(command, check=True, timeout=DEADLINE_S)
        until(lambda: publish_and_list_devices() == ["boiler", "imported", "own", "second"], what="rows of each source")
    (log,) = stack.directory.glob("*/mapping.log")
    assert f"{mosquitto.port} with MQTT 5" in log.read_text()
