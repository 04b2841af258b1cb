"""Regression tests for bugs that were once known and unfixed.

Add a test for an unfixed bug here with a strict `xfail` mark, and remove the mark when the bug is fixed.
"""

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from edgewater.settings.loading import load_settings
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import load_mappings
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

METER = """
[[mappings]]
name = "meter"
topic = "meter/+"
device = "{1}"
time = "at"
timezone = "Europe/Berlin"
"""
FILTERS = """
from edgewater import on_topic

@on_topic("hall/#", stream="everything")
def everything(message):
    return {"text": message.text()}

@on_topic("hall/+/energy", stream="energy")
def energy(message):
    return {"text": message.text()}
"""
TIMES = """
import time
from edgewater import every

@every(60)
def in_seconds():
    return [(int(time.time()), "level", 1.0)]

@every(60)
def in_milliseconds():
    return [(int(time.time() * 1000), "level", 1.0)]

@every(60)
def in_nanoseconds():
    return [(time.time_ns(), "level", 1.0)]
"""


def test_decoder_resolves_the_repeated_dst_hour_by_the_time_of_receipt(tmp_path: Path) -> None:
    (tmp_path / "map.toml").write_text(METER)
    decoder = MessageDecoder(load_mappings(tmp_path / "map.toml")[0], 65_536)
    start = datetime(2026, 10, 24, 23, 30, tzinfo=UTC)
    measured = [start + timedelta(minutes=minutes) for minutes in range(0, 240, 30)]
    found = []
    for moment in measured:
        payload = f'{{"at": "{moment.astimezone(ZoneInfo("Europe/Berlin")):%Y-%m-%dT%H:%M:%S}", "kwh": 0.5}}'
        received_us = int((moment + timedelta(seconds=1)).timestamp() * 1e6)
        (item,) = decoder.decode("meter/1", payload.encode(), received_us)
        found.append(datetime.fromtimestamp(item.time_us / 1e6, UTC))
    assert found == measured


@pytest.mark.parametrize(("section", "settings"), [("log", LogSettings), ("mqtt", MqttSettings)])
def test_settings_ignore_the_variables_of_a_kubernetes_service_named_like_a_section(
    section: str, settings: type
) -> None:
    """Kubernetes sets these variables in every container of the namespace, and they look like misspelled settings."""
    name = f"EDGEWATER_{section.upper()}"
    given = {
        f"{name}_PORT": "tcp://10.96.0.7:9092", f"{name}_SERVICE_HOST": "10.96.0.7",
        f"{name}_PORT_9092_TCP_ADDR": "10.96.0.7", f"{name}_SERVICE_PORT": "9092",
    }  # fmt: skip
    assert load_settings(settings, section, environment=given) == load_settings(settings, section, environment={})


@pytest.mark.parametrize(
    ("version", "wide"),
    [("3.1.1", "hall/#"), pytest.param("5", "hall/#", marks=pytest.mark.extended), ("5", "hall/7/+")],
    ids=["3", "5", "5-neither-holds"],
)
def test_function_receives_a_message_once_when_topic_filters_overlap(tmp_path: Path, version: str, wide: str) -> None:
    """A broker may send a message once for each subscription that matches it."""
    requires("mosquitto")
    (tmp_path / "meters.py").write_text(FILTERS.replace("hall/#", wide))
    with Mosquitto(tmp_path / "mosquitto", lines="allow_duplicate_messages true\n") as broker:
        command = edgewater(
            "agent", "run", tmp_path / "meters.py", "--device", "hall", "--mqtt", broker.url,
            "--dir", tmp_path / "spool", "--run-dir", tmp_path / "run", "--mqtt-version", version,
        )  # fmt: skip
        with (
            Product(tmp_path / "run", "agent-hall", command) as agent,
            MqttClient(broker.host, broker.port, "hall-7") as client,
        ):

            def rows() -> dict[str, int]:
                return {one["name"]: one["rows"] for one in (agent.status() or {}).get("functions", ())}

            # The message is retained, so it arrives however late the agent subscribes.
            client.publish("hall/7/energy", b"1", retain=True)
            until(
                lambda: all(rows().get(name) for name in ("everything", "energy")), what=f"rows of both, not {rows()}"
            )
            before = rows()
            for _ in range(3):
                client.publish("hall/7/energy", b"2")
            client.publish("hall/7/end", b"")
            until(lambda: rows()["everything"] >= before["everything"] + 4, what="the last message")
            until(lambda: rows()["energy"] >= before["energy"] + 3, what="the last value")
            assert {name: count - before[name] for name, count in rows().items()} == {"everything": 4, "energy": 3}


def test_agent_warns_about_timestamps_in_seconds_milliseconds_or_nanoseconds(
    embedded_mqtt: EmbeddedMqtt, tmp_path: Path
) -> None:
    (tmp_path / "times.py").write_text(TIMES)
    command = edgewater(
        "agent", "run", tmp_path / "times.py", "--device", "d", "--mqtt", embedded_mqtt.url,
        "--dir", tmp_path / "spool", "--run-dir", tmp_path / "run",
    )  # fmt: skip
    with Product(tmp_path / "run", "agent-d", command) as agent:
        # Each function is called once at startup, which triggers its warning.
        until(lambda: agent.tail().count("runs\n") == 3, what="three functions")
        until(lambda: re.search("WARNING.*in_nanoseconds", agent.tail()), what="the last warning")
        assert agent.terminate() == 0
        for name in ("in_seconds", "in_milliseconds"):
            assert re.search(f"WARNING.*{name}", agent.tail()), agent.tail()
