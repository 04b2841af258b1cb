"""The ways in which data enters a lived site. Each sends a temperature and a text for each of its devices."""

import contextlib
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from urllib.parse import urlsplit

from tests.support.lived_site.site import LivedSite
from tests.support.services.http import HttpCaller
from tests.support.services.mqtt_wire import Message, WireClient

_MQTT_3_1_1 = 4
_TOKEN = "0123456789abcdef" * 3
_SENSOR_MAPPING = """
[[mappings]]
name = "sensors"
topic = "sensors/+"
device = "{1}"
"""
_HTTP_MAPPING = """
[mapping]
http_port = 0

[[mappings]]
name = "hooks"
http_token = "file:hooks.token"
device = "{1}"
"""
_QUIET_FUNCTION = """
from pathlib import Path

from edgewater import every

@every(0.5)
def thermometer():
    event = Path.home() / "event"
    if not event.exists():
        return None
    temperature = int(event.read_text())
    event.unlink()
    return {"temperature": temperature, "mode": "heating"}
"""


@dataclass(frozen=True, slots=True)
class Sender:
    """`send` takes the temperatures by device. `settings` and `files` are what it needs in the project."""

    send: Callable[[LivedSite, Mapping[str, int]], None]
    devices: int = 20
    raises_alarms: bool = True
    settings: str = ""
    files: Mapping[str, str] = field(default_factory=dict)


def _encode_payloads(temperatures: Mapping[str, int]) -> dict[str, bytes]:
    """Return each device's message, and one that becomes a dead letter."""
    payloads = {"broken": b'{"temperature": 2'}
    for device, temperature in temperatures.items():
        payloads[device] = json.dumps({"temperature": temperature, "mode": "heating"}).encode()
    return payloads


def publish(site: LivedSite, payloads: Mapping[str, bytes]) -> None:
    """Let each device connect, publish its payload and disconnect."""
    port = site.read_status("mqtt")["port"]
    for device, payload in payloads.items():
        with contextlib.closing(WireClient(port, _MQTT_3_1_1)) as client:
            client.connect(device)
            client.publish(Message(f"sensors/{device}", payload, qos=1))
            client.disconnect()


def _send_over_mqtt(site: LivedSite, temperatures: Mapping[str, int]) -> None:
    publish(site, _encode_payloads(temperatures))


def _send_over_http(site: LivedSite, temperatures: Mapping[str, int]) -> None:
    port = urlsplit(site.read_status("mapping")["http"]["url"]).port
    for device, payload in _encode_payloads(temperatures).items():
        with HttpCaller(port) as caller:
            answer = caller.request("POST", f"/hooks/{device}", body=payload, Authorization=f"Bearer {_TOKEN}")
        assert answer.status < 300 or device == "broken", answer


def _import_file(site: LivedSite, temperatures: Mapping[str, int]) -> None:
    now = datetime.fromtimestamp(site.clock.time(), UTC)
    lines = [f"{now.isoformat()},{device},{temperature},heating\n" for device, temperature in temperatures.items()]
    path = site.folder / f"{now.date()}.csv"
    path.write_text("time,room,temperature,mode\n" + "".join(lines))

    done = site.run("import", path.name, "--device-column", "room")
    assert done.returncode == 0, done.stdout + done.stderr
    path.unlink()


def _trigger_function(site: LivedSite, temperatures: Mapping[str, int]) -> None:
    (temperature,) = temperatures.values()
    draft = site.home / "event.new"
    draft.write_text(str(temperature))
    draft.rename(site.home / "event")


SENDERS = {
    "sensors": Sender(_send_over_mqtt, settings=_SENSOR_MAPPING),
    "http": Sender(_send_over_http, settings=_HTTP_MAPPING, files={"hooks.token": _TOKEN}),
    "imports": Sender(_import_file, raises_alarms=False),
    "quiet-agent": Sender(_trigger_function, devices=1, files={"thermometer.py": _QUIET_FUNCTION}),
}
