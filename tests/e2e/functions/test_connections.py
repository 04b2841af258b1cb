"""Run the clients of docs/connections.md and of the examples in an agent, while their other ends fail."""

import runpy
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from edgewater.system.clock import ManualClock
from tests.e2e.functions.test_functions import agent, rows, states
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.faults.unreliable_peers import ModbusPeer, MqttPeer, OpcUaPeer, Peer, SerialPeer
from tests.support.pages import blocks_of
from tests.support.ports import free_port
from tests.support.processes import ROOT, Product
from tests.support.services.modbus_meters import run_meters
from tests.support.services.mqtt_client import MqttClient
from tests.support.services.opc_ua_server import PASSWORD, USER, OpcUaServer
from tests.support.wait import DEADLINE_S, PATIENCE, until

MODBUS_ADDRESS = '"192.168.1.20", port=502'


@dataclass
class Reader:
    """A function, the reading in which it stores the values of `peer`, and the source of its file."""

    function: str
    reading: str
    peer: Peer
    source: str


@pytest.fixture
def opc_ua() -> Iterator[OpcUaPeer]:
    with OpcUaServer(free_port()) as server:
        yield OpcUaPeer(server)


@pytest.fixture
def modbus() -> Iterator[ModbusPeer]:
    with run_meters() as meters:
        yield ModbusPeer(meters)


@pytest.fixture
def mqtt(embedded_mqtt) -> Iterator[MqttPeer]:
    with MqttClient("127.0.0.1", embedded_mqtt.port, "freezer") as client:
        yield MqttPeer(embedded_mqtt.port, client)


def replace_once(text: str, old: str, new: str) -> str:
    assert text.count(old) == 1
    return text.replace(old, new)


def read_block(page: str, title: str) -> str:
    return next(block.text for block in blocks_of((ROOT / "docs" / page).read_text("utf-8")) if block.title == title)


def list_samples(bridge: Acknowledger, reader: Reader) -> set[tuple[int, float]]:
    return {(row["ts"], row["value"]) for row in rows(bridge, "readings") if row["name"] == reader.reading}


def disturb(reader: Reader, device: Product, bridge: Acknowledger) -> None:
    """Let the peer hang, return, vanish and return. Each failure must be reported, and clear by itself."""
    peer = reader.peer

    def get_error() -> str:
        return states(device).get(reader.function, {}).get("last_error", "")

    def wait_for_new_values(when: str) -> None:
        peer.produce()
        latest = peer.values[-1]

        def has_recovered() -> bool:
            peer.produce()
            return any(value > latest for _, value in list_samples(bridge, reader)) and not get_error()

        until(has_recovered, 2 * DEADLINE_S, f"new values of {reader.function} {when}", poll_s=0.1)

    with peer.plugged_in():
        wait_for_new_values("at first")
        with peer.hanging():
            until(get_error, 2 * DEADLINE_S, f"the error of {reader.function} while its peer hangs")
        wait_for_new_values("after the hang")
    until(get_error, 2 * DEADLINE_S, f"the error of {reader.function} while its peer is gone")

    with peer.plugged_in():
        wait_for_new_values("after the return")
        counts = Counter(value for _, value in list_samples(bridge, reader))
        peer.produce()
    assert counts.keys() <= set(peer.values), f"{reader.function} has stored a fragment or a retained value"
    assert max(counts.values()) == 1, f"{reader.function} has stored an old value with a new time"


def check_recovery(folder: Path, broker_port: int, *readers: Reader) -> None:
    sources = [reader.source for reader in readers]
    with Acknowledger(broker_port) as bridge, agent(folder, broker_port, *sources) as device:
        # In lockstep, the backoff of one function would grow while another waits for its timeout.
        with ThreadPoolExecutor(len(readers)) as pool:
            runs = [pool.submit(disturb, reader, device, bridge) for reader in readers]
        for run in runs:
            run.result()


@pytest.mark.parametrize(
    "timeout_s", [pytest.param(4 * PATIENCE, id="short"), pytest.param(30, id="as-shown", marks=pytest.mark.extended)]
)
def test_clients_of_the_guide_recover_and_store_no_old_value(tmp_path, embedded_mqtt, mqtt, opc_ua, modbus, timeout_s):
    def from_guide(function: str, reading: str, peer: Peer, shown: str, address: str) -> Reader:
        source = replace_once(read_block("connections.md", f"{function}.py"), shown, address)
        return Reader(function, reading, peer, replace_once(source, "timeout=30", f"timeout={timeout_s}"))

    serial = SerialPeer(tmp_path / "port")
    check_recovery(
        tmp_path,
        embedded_mqtt.port,
        from_guide("scale", "weight", serial, "/dev/ttyUSB0", str(serial.path)),
        from_guide("freezer", "freezer", mqtt, '"192.168.1.40", port=1883', f'"127.0.0.1", port={mqtt.port}'),
        from_guide("oven", "oven", opc_ua, "192.168.1.30:4840", f"{USER}:{PASSWORD}@127.0.0.1:{opc_ua.port}"),
        from_guide("meter", "energy", modbus, MODBUS_ADDRESS, f'"127.0.0.1", port={modbus.port}'),
    )


def test_scale_of_the_guide_drops_the_lines_that_arrive_while_it_is_paused(tmp_path):
    peer = SerialPeer(tmp_path / "port")
    file = tmp_path / "scale.py"
    file.write_text(replace_once(read_block("connections.md", "scale.py"), "/dev/ttyUSB0", str(peer.path)))
    scale = runpy.run_path(str(file))["scale"]
    clock = ManualClock()
    scale.__globals__["time"] = SimpleNamespace(monotonic=clock.monotonic_s)

    with ThreadPoolExecutor(1) as pool, peer.plugged_in(), closing(scale()) as weights:

        def read_weight() -> float:
            row = pool.submit(next, weights)
            until(lambda: peer.produce() or row.done(), what="a weight")
            return row.result()["weight"]

        read_weight()
        for _ in range(5):
            peer.produce()
        last_old_weight = peer.values[-1]
        clock.advance(60)

        assert read_weight() > last_old_weight


@pytest.mark.extended
def test_examples_recover_and_store_no_old_value(tmp_path, embedded_mqtt, opc_ua, modbus):
    def from_example(file: str, shown: str, address: str) -> str:
        return replace_once((ROOT / "examples" / file).read_text("utf-8"), shown, address)

    press = from_example("press.py", 'url = ""', f'url = "opc.tcp://{USER}:{PASSWORD}@127.0.0.1:{opc_ua.port}"')
    press = replace_once(press, 'security = ""', 'security = "None"')
    meter = from_example("power_meter.py", MODBUS_ADDRESS, f'"127.0.0.1", port={modbus.port}')
    with run_meters() as meters:
        bus = ModbusPeer(meters)
        gateway = from_example("modbus_gateway.py", MODBUS_ADDRESS, f'"127.0.0.1", port={bus.port}')
        check_recovery(
            tmp_path,
            embedded_mqtt.port,
            Reader("press", "Press.Temperature", opc_ua, press),
            Reader("meter", "current", modbus, meter),
            Reader("meters", "energy", bus, replace_once(gateway, "range(1, 31)", "[1]")),
        )
