"""An alarm and a person switch an agent's relay and a plug with a password, under a real `edgewater up`."""

import json
import re
import ssl
from pathlib import Path

import pytest

from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.running_stack import RunningStack
from tests.support.services.tasmota_plug import TASMOTA_MAPPING, TasmotaPlug, format_plug_control
from tests.support.wait import until

pytestmark = pytest.mark.extended

TANK = """
from pathlib import Path
from edgewater import every

@every(0.5)
def tank():
    return {"level": 1 if Path(__file__).with_name("low").exists() else 5}
"""
RELAY = """
from pathlib import Path
from edgewater import on_topic

@on_topic("relay/set")
def relay(message):
    Path(__file__).with_name("pump").write_text("ON" if message.json()["closed"] else "OFF")
"""
SETTINGS = f"""
gateway.port = 0
{TASMOTA_MAPPING}
{format_plug_control("plug")}
[controls.pump]
device = "well"
call = "relay"
on = {{ closed = true }}
off = {{ closed = false }}
default = "off"

[[alarms]]
name = "tank low"
device = "well"
reading = "level"
below = 2
ends_above = 3
set = {{ pump = "on", plug = "on" }}
"""


def test_relay_and_plug_follow_an_alarm_and_a_person(tmp_path: Path) -> None:
    def command(*arguments: str) -> str:
        result = run(edgewater(*arguments), cwd=tmp_path)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def wait_for_actuators(*values: str) -> None:
        until(lambda: (pump.read_text(), plug.power) == values, what=f"the pump and the plug to be {values}")

    def list_states() -> list[str]:
        return [view["state"] for view in json.loads(command("controls", "--json"))]

    pump, low = tmp_path / "pump", tmp_path / "low"
    for name, text in {"tank.py": TANK, "relay.py": RELAY, "up.toml": SETTINGS, "pump": "untouched"}.items():
        (tmp_path / name).write_text(text)
    files = str(tmp_path / "tank.py"), str(tmp_path / "relay.py"), "--config", str(tmp_path / "up.toml")
    stack = RunningStack(
        tmp_path / "edgewater-data", *files, "--host", "0.0.0.0", "--mqtt-port", "0", "--device", "well"
    )
    try:
        stack.start()
        password = re.search(r"^password +(\S+)", command("enroll", "plug", "--password"), re.MULTILINE)[1]
        port = json.loads((stack.directory / "ports.json").read_text())["mqtts"]
        tls = ssl.create_default_context(cafile=stack.directory / "broker" / "authorities.pem")
        with TasmotaPlug(port, "plug", tls=tls, login=("plug", password)) as plug:
            assert (pump.read_text(), plug.received) == ("untouched", [])
            low.touch()
            wait_for_actuators("ON", "ON")
            until(lambda: list_states() == ["confirmed"] * 2, what="the confirmations", poll_s=0.5)

            command("controls", "set", "pump", "off")
            wait_for_actuators("OFF", "ON")
            command("controls", "set", "pump", "on")
            low.unlink()
            wait_for_actuators("ON", "OFF")
            command("controls", "set", "plug", "on")
            wait_for_actuators("ON", "ON")
    finally:
        stack.interrupt()
        print(stack.output)
