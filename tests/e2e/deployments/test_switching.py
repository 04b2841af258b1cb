"""Deployed functions in a real agent. Under load, they keep their own record of the rows that they return."""

import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from edge_agent.functions.supervision.deployed_sources import DeployedSource
from edge_agent.functions.supervision.supervisor import STOP_TIMEOUT_S
from edgewater.protocol import call_messages, wire
from edgewater.protocol.batch_to_rows import decode_rows
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product, python_module
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.servers import Server
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.extended

SWITCHES = 20
SLOW_REVISION = 5
FLOODING_REVISION = 12
BOILER = """
import fcntl, itertools, pathlib, time
from edgewater import config, every, on_topic

revision, numbers = config["revision"], itertools.count()
fcntl.flock(alive := open(f"{revision}.lock", "w"), fcntl.LOCK_SH)
with open("check.lock", "w") as check, open(f"{revision - 1}.lock", "w") as previous:
    fcntl.flock(check, fcntl.LOCK_EX)
    fcntl.flock(previous, fcntl.LOCK_EX | fcntl.LOCK_NB)  # This fails while the previous revision has a process.

@every(0.005, stream="ticks")
def tick():
    number = next(numbers)
    if number == 30 and config["slow_s"]:
        pathlib.Path("slow").touch()
        time.sleep(config["slow_s"])
    with open("returned", "a") as returned:
        print(revision, number, file=returned)
    return {"revision": revision, "number": number, "padding": "x" * config["padding"]}

@on_topic("count", stream="echoes")
def echo(message):
    return {"revision": revision, "number": int(message.payload)}
"""
NEIGHBOUR = "from edgewater import every\n@every(0.1)\ndef neighbour(): return 1\n"


def deploy(folder: Path, revision: int) -> None:
    config = {
        "revision": revision,
        "slow_s": 2 * STOP_TIMEOUT_S if revision == SLOW_REVISION else 0,
        "padding": 60_000 if revision == FLOODING_REVISION else 0,
    }
    source = DeployedSource(str(folder / "boiler.py"), bytes([revision] * 8), config=config)
    (folder / "desired.new").write_bytes(msgspec.json.encode(source))
    (folder / "desired.new").replace(folder / "desired.json")


def create_agent(folder: Path, port: int, *options: str) -> Product:
    command = python_module(
        "tests.support.services.switching_agent", folder / "desired.json", "agent", "run", folder / "neighbour.py",
        "--device", "pump-7", "--mqtt", f"mqtt://127.0.0.1:{port}", "--dir", folder / "spool",
        "--run-dir", folder / "run", *options,
    )  # fmt: skip
    return Product(folder / "run", "agent-pump-7", command)


def get_function(agent: Product, name: str) -> dict[str, Any]:
    return next((function for function in agent.ready()["functions"] if function["name"] == name), {})


def runs(agent: Product, revision: int) -> bool:
    return all(get_function(agent, name).get("version") == bytes([revision] * 8).hex() for name in ("tick", "echo"))


@contextmanager
def publishing(port: int) -> Iterator[list[int]]:
    """Publish consecutive numbers in the background, and yield the list of those that were sent."""
    sent: list[int] = []
    done = threading.Event()

    def publish() -> None:
        while not done.wait(0.01):
            client.publish("count", str(len(sent)).encode())
            sent.append(len(sent))

    with MqttClient("127.0.0.1", port, "sensor") as client:
        thread = threading.Thread(target=publish)
        thread.start()
        try:
            yield sent
        finally:
            done.set()
            thread.join()


def decode_streams(messages: list[bytes]) -> dict[str, list[tuple[int, int]]]:
    """Return the revision and number of each row by stream, after checking the row's `function_version`."""
    streams = defaultdict(list)
    for header, body in map(wire.decode_header, messages):
        if header.stream in ("ticks", "echoes"):
            for row in decode_rows(wire.batch_body(header, body), header.rows):
                assert header.function_version == bytes([row["revision"]] * 8)
                streams[header.stream].append((row["revision"], row["number"]))
    return streams


def test_twenty_switches_under_load_deliver_every_row_and_message_once(tmp_path: Path, embedded_mqtt: Server) -> None:
    (tmp_path / "boiler.py").write_text(BOILER)
    (tmp_path / "neighbour.py").write_text(NEIGHBOUR)
    deploy(tmp_path, 0)
    options = "--spool-bytes-max", "8MiB", "--compress", "false", "--flush-interval-s", "10"
    agent = create_agent(tmp_path, embedded_mqtt.port, *options, "--drain-timeout-s", str(DEADLINE_S))
    with Acknowledger(embedded_mqtt.port) as bridge, agent:
        until(lambda: runs(agent, 0) and get_function(agent, "neighbour") and agent.ready()["bridge_answered"])
        neighbour_pid = get_function(agent, "neighbour")["pid"]
        with publishing(embedded_mqtt.port) as sent:
            for revision in range(SWITCHES):
                if revision == SLOW_REVISION:
                    until((tmp_path / "slow").exists)
                elif revision == FLOODING_REVISION:
                    bridge.answering = False
                    until(lambda: get_function(agent, "tick")["state"] == "waiting for the spool")
                deploy(tmp_path, revision + 1)
                if revision == FLOODING_REVISION:
                    until(lambda: "postponed" in get_function(agent, "tick")["last_error"])
                    bridge.answering = True
                until(lambda revision=revision: runs(agent, revision + 1), what=f"revision {revision + 1}")
        until(lambda: (SWITCHES, sent[-1]) in decode_streams(bridge.accepted[-20:])["echoes"], what="the last echo")
        missed = get_function(agent, "echo")["missed"]
        assert get_function(agent, "neighbour")["pid"] == neighbour_pid
        assert agent.terminate() == 0
    streams = decode_streams(bridge.accepted)
    returned = [tuple(map(int, line.split())) for line in (tmp_path / "returned").read_text().splitlines()]
    assert sorted(streams["ticks"]) == returned
    assert (SLOW_REVISION, 30) in returned
    echoed = [number for _, number in streams["echoes"]]
    assert len(set(echoed)) == len(echoed) == len(sent) - missed
    assert agent.status()["function_rows_lost"] == 0
    assert "BlockingIOError" not in agent.stderr_path.read_text(), "an old and a new process overlapped"


def test_logs_call_returns_deployed_output_and_a_local_file_gets_the_setting(
    tmp_path: Path, embedded_mqtt: Server
) -> None:
    imports = "from edgewater import config, every\n"
    (tmp_path / "boiler.py").write_text(imports + "@every(60)\ndef tick(): print('has limit:', 'limit' in config)\n")
    (tmp_path / "neighbour.py").write_text(
        imports + "@every(60)\ndef neighbour(): print(f'limit={config[\"limit\"]}')\n"
    )
    deploy(tmp_path, 0)
    agent = create_agent(tmp_path, embedded_mqtt.port, "--function-config", "limit=85")
    with agent, MqttClient("127.0.0.1", embedded_mqtt.port, "gateway") as gateway:

        def send(message: call_messages.Probe | call_messages.Call) -> list[Any]:
            gateway.publish(call_messages.CALL_TOPIC_PREFIX + "pump-7", call_messages.encode(message))
            return [call_messages.decode(payload) for _, payload in gateway.received]

        until(lambda: "has limit: False" in agent.tail() and "limit=85" in agent.tail(), what="both functions' output")
        gateway.subscribe(call_messages.REPLY_TOPIC_PREFIX + "#")
        session = until(lambda: send(call_messages.Probe("0", 0.0)))[0].session
        call = call_messages.Call("@logs", session=session, deadline_s=call_messages.device_clock_s() + DEADLINE_S)
        (reply,) = until(lambda: [message for message in send(call) if isinstance(message, call_messages.Reply)])
    assert "PRINT tick: has limit: False" in [line["text"] for line in msgspec.json.decode(reply.body)["log"]]
