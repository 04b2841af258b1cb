"""Test `on_topic` and `on_stream` functions in a real agent, including reconnects, crashes and load errors."""

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from tests.support.cases import extended_except
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, edgewater
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import Server
from tests.support.wait import DEADLINE_S, until

DEVICE = "shed-3"
CHAIN = """
from edgewater import every, on_stream, on_topic

@on_topic("sensors/+/temperature")
def temperature(message):
    return {message.topic.split("/")[1]: float(message.text())}

@on_stream("readings", stream="events")
async def warm(rows):
    return [{"what": row["name"], "warm": row["value"] > 30, "exact": 2**60 + 1} for row in rows]

@on_stream("events", stream="counts")
def count(rows):
    return {"events": len(rows)}
"""


@pytest.fixture(params=extended_except(["embedded_mqtt", "mosquitto"], "embedded_mqtt"))
def broker(request: pytest.FixtureRequest) -> Server:
    """The embedded broker, then Mosquitto."""
    found: Server = request.getfixturevalue(request.param)
    return found


@pytest.fixture
def responder(broker: Any) -> Iterator[Acknowledger]:
    """Run a minimal bridge that acknowledges batches."""
    with Acknowledger(broker.port) as found:
        yield found


@pytest.fixture
def client(broker: Any) -> Iterator[MqttClient]:
    """Connect an MQTT client that publishes as a sensor."""
    with MqttClient("127.0.0.1", broker.port, "sensor") as found:
        yield found


def agent(tmp_path: Path, port: int, *texts: str) -> Product:
    """Return an agent that has one function file for each of `texts`."""
    files = []
    for number, text in enumerate(texts):
        files.append(tmp_path / f"functions_{number}.py")
        files[-1].write_text(text)
    command = edgewater(
        "agent", "run", *files, "--device", DEVICE, "--mqtt", f"mqtt://127.0.0.1:{port}", "--dir", tmp_path / "spool",
        "--run-dir", tmp_path / "run", "--stall-s", "0.5", "--drain-timeout-s", str(DEADLINE_S),
    )  # fmt: skip
    return Product(tmp_path / "run", f"agent-{DEVICE}", command)


def rows(responder: Acknowledger, stream: str) -> list[dict[str, Any]]:
    """The rows of a stream that have arrived."""
    found: list[dict[str, Any]] = []
    for message in list(responder.accepted):
        header, body = wire.decode_header(message)
        if header.stream == stream:
            raw = wire.batch_body(header, body)
            found += decode_rows(raw, header.rows)
    return found


def states(product: Product) -> dict[str, dict[str, Any]]:
    """Return the status of each function by name."""
    return {state["name"]: state for state in (product.status() or {"functions": []})["functions"]}


def listening(product: Product, *names: str) -> None:
    """Wait until these functions run and the agent is connected."""

    def ready() -> bool:
        found = states(product)
        return all(found.get(name, {}).get("state") == "running" for name in names) and bool(
            (product.status() or {}).get("bridge_answered")
        )

    until(ready, what=f"{names} to run: {product.tail()}")


def test_message_flows_through_a_chain_of_on_topic_and_on_stream_functions(
    tmp_path: Path, broker: Any, responder: Acknowledger, client: MqttClient
) -> None:
    with agent(tmp_path, broker.port, CHAIN) as product:
        listening(product, "temperature", "warm", "count")

        def arrived() -> bool:
            # The agent subscribes shortly after the function starts, so publish until a message gets through.
            client.publish("sensors/kitchen/temperature", b"31.5")
            return bool(rows(responder, "counts"))

        until(arrived, what="a row of the last function")
        client.publish("sensors/kitchen/humidity", b"no business of the function's")
        client.publish("edgewater/ack/shed-9", b"nor this")
        assert product.terminate() == 0
    readings, events = rows(responder, "readings"), rows(responder, "events")
    assert {(row["name"], row["value"]) for row in readings} == {("kitchen", 31.5)}
    assert events[0] == {"ts": events[0]["ts"], "what": "kitchen", "warm": True, "exact": 2**60 + 1}
    assert states(product)["temperature"]["failed"] == 0
    assert states(product)["warm"]["trigger"] == 'on_stream("readings")'


def test_on_topic_function_receives_messages_again_after_a_broker_restart(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    with agent(tmp_path, broker.port, CHAIN) as product:
        listening(product, "temperature")
        broker.kill()
        broker.start()
        until(lambda: (product.status() or {}).get("connections", 0) >= 2, what="the agent's return")
        with MqttClient("127.0.0.1", broker.port, "sensor-2") as client:

            def arrived() -> bool:
                client.publish("sensors/attic/temperature", b"7")
                return any(row["name"] == "attic" for row in rows(responder, "readings"))

            until(arrived, what="a message after the reconnect")
        assert product.terminate() == 0


def test_message_that_crashes_a_function_is_counted_as_missed_and_not_redelivered(
    tmp_path: Path, broker: Any, responder: Acknowledger, client: MqttClient
) -> None:
    text = """
import os
from edgewater import on_topic

@on_topic("work/#")
def worker(message):
    if message.payload == b"die":
        os._exit(9)
    return {"done": message.json()}
"""
    with agent(tmp_path, broker.port, text) as product:
        listening(product, "worker")

        def first() -> bool:
            client.publish("work/now", b"1")
            return bool(rows(responder, "readings"))

        until(first, what="the first row")
        client.publish("work/now", b"die")
        until(lambda: states(product)["worker"]["starts"] == 2, what="the second start")
        listening(product, "worker")
        client.publish("work/now", b"2")
        until(lambda: any(row["value"] == 2.0 for row in rows(responder, "readings")), what="the message after")
        until(lambda: states(product)["worker"]["missed"] == 1, what="the count of what was lost")
        assert states(product)["worker"]["starts"] == 2
        client.publish("work/now", b"{")
        until(lambda: "is not JSON" in states(product)["worker"]["last_error"], what="the error")
        client.publish("work/now", b"3")
        until(lambda: states(product)["worker"]["last_error"] == "", what="the error to go with its cause")
        assert product.terminate() == 0


def test_queue_of_a_stuck_function_is_bounded_and_other_functions_keep_running(
    tmp_path: Path, broker: Any, responder: Acknowledger, client: MqttClient
) -> None:
    text = """
import time
from edgewater import every, on_topic

@on_topic("flood")
def stuck(message):
    time.sleep(600)

@every(0.05)
def alive():
    return 1
"""
    with agent(tmp_path, broker.port, text) as product:
        listening(product, "stuck", "alive")

        def waits() -> bool:
            client.publish("flood", b"x")
            return states(product)["stuck"]["waiting"] > 0

        until(waits, what="the function to be busy")
        for _ in range(1500):
            client.publish("flood", b"x" * 100, qos=0, wait=False)
        until(lambda: states(product)["stuck"]["missed"] > 0, what="messages that are missed")
        assert states(product)["stuck"]["waiting"] == 1000
        seen = len(rows(responder, "readings"))
        until(lambda: len(rows(responder, "readings")) > seen + 3, what="the other function's rows")
        assert product.terminate() == 0


@pytest.mark.extended
def test_function_that_closes_a_stream_cycle_across_files_is_stopped(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    one = 'from edgewater import on_stream\n@on_stream("a", stream="b")\ndef one(rows): pass\n'
    two = 'from edgewater import on_stream\n@on_stream("b", stream="a")\ndef two(rows): pass\n'
    with agent(tmp_path, broker.port, one, two) as product:
        until(lambda: sorted(state["state"] for state in states(product).values()) == ["running", "stopped"])
        stopped = next(state for state in states(product).values() if state["state"] == "stopped")
        assert "cycle" in stopped["last_error"]
        assert product.terminate() == 0


@pytest.mark.extended
def test_device_report_includes_a_function_error_and_its_location(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    text = "from edgewater import every\n@every(0.1)\ndef broken():\n    raise ValueError('no sensor')\n"
    with agent(tmp_path, broker.port, text) as product:
        until(lambda: responder.reports, what="a report")
        until(lambda: any("no sensor" in report.problem for report in responder.reports), what="the problem")
        assert product.terminate() == 0
    assert "functions_0.py:4" in responder.reports[-1].problem


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("def broken(:\n", "functions_0.py:1: SyntaxError"),
        ("import edge_agent\nx = 1 / 0\n", "functions_0.py:2: ZeroDivisionError"),
        ("import edge_agent\nimport nothing_like_it\n", "functions_0.py:2: ModuleNotFoundError"),
        ("x = 1\n", "@every(10)"),
        ("from edgewater import every\n@every(0)\ndef f(): pass\n", "functions_0.py:2"),
        ("from edgewater import on_topic\n@on_topic('a/#/b')\ndef f(m): pass\n", "'#' must be the whole last level"),
        ("import os\nos._exit(3)\n", "ended with status 3"),
        ("raise SystemExit('bye')\n", "SystemExit: bye"),
    ],
)
def test_agent_exits_1_with_the_cause_when_its_only_file_cannot_be_loaded(
    tmp_path: Path, embedded_mqtt: Any, text: str, message: str
) -> None:
    product = agent(tmp_path, embedded_mqtt.port, text)
    product.start()
    assert product.wait() == 1
    assert message in product.tail().splitlines()[-1]
    assert "edge_agent/" not in product.tail()  # A traceback has only the user's frames.


def test_agent_keeps_running_when_one_of_two_files_cannot_be_loaded(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    good = "from edgewater import every\n@every(0.1)\ndef good(): return 1\n"
    with agent(tmp_path, broker.port, "raise OSError('no bus')\n", good) as product:
        until(lambda: rows(responder, "readings"), what="rows of the good file")
        until(lambda: any("no bus" in state["last_error"] for state in states(product).values()), what="the error")
        assert product.terminate() == 0


RELOADED = """
import pathlib, time
from edgewater import on_topic

while pathlib.Path(__file__).with_name("hold").exists():
    pathlib.Path(__file__).with_name("loading").touch()
    time.sleep(0.01)

@on_topic("plant/+")
def record(message):
    return {{message.topic.split("/")[1] + "_{version}": int(message.payload)}}
"""


def test_reload_keeps_messages_and_repeats_retained_ones(
    tmp_path: Path, broker: Any, responder: Acknowledger, client: MqttClient
) -> None:
    def values(*names: str) -> list[float]:
        return [row["value"] for row in rows(responder, "readings") if row["name"] in names]

    client.publish("plant/limit", b"90", retain=True)
    with agent(tmp_path, broker.port, RELOADED.format(version="old")) as product:
        until(lambda: values("limit_old"), what="the retained message")
        listening(product, "record")
        old_version = states(product)["record"]["version"]
        (tmp_path / "hold").touch()
        (tmp_path / "functions_0.py").write_text(RELOADED.format(version="new"))
        for number in range(150):
            if number == 50:
                product.signal(signal.SIGUSR1)
            elif number == 100:
                until((tmp_path / "loading").exists)
            client.publish("plant/count", str(number).encode())
        until(lambda: sum(state["waiting"] for state in states(product).values()) >= 50, what="queued messages")
        (tmp_path / "hold").unlink()
        until(lambda: 149 in values("count_new") and values("limit_new"), what="the rows of the new version")
        assert values("count_old", "count_new") == list(range(150))
        assert values("limit_old", "limit_new") == [90, 90]
        # The status file lags behind the rows, and it lists a process that is still loading under its file's path.
        until(
            lambda: states(product).get("record", {}).get("version") not in (None, old_version),
            what="the status of the new version",
        )
        assert states(product)["record"]["missed"] == 0
