"""Real agents receive deployments over bad links and after a long absence, and survive brokers that refuse them."""

import hashlib
import random
import shutil
import time
import urllib.request
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from edgewater.limits import KIB
from edgewater.protocol.deployments import DESIRED_TOPIC_PREFIX, SignedState, decode_from_controller
from edgewater.status import status_file
from edgewater.tls.identity import client_context
from edgewater_server.brokers.mqtt_broker.acl import AccessControlList, build_rules
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.fakes.identities import TestedAuthority
from tests.support.faults.link_proxy import LinkProxy
from tests.support.faults.slow_link import SlowLink
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.fleet import Fleet, fleet_on_mosquitto, fleet_under_up
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.extended

HOST = "127.0.0.1"
METER = "from edgewater import every\n\n@every(0.1)\ndef meter():\n    return {'watts': 1.0}\n"
BACKLOG = """\
import random
from edgewater import every

@every(0.2)
def noise():
    return [("noise", random.random()) for _ in range(100)]

@every(3600)
def level():
    return 42
"""
BOILER = """\
# /// script
# [tool.edgewater]
# include = ["model.bin"]
# ///
import hashlib
from pathlib import Path

from edgewater import every
from edgewater import config

DIGEST = hashlib.sha256(Path("model.bin").read_bytes()).hexdigest()

@every(0.2)
def boiler():
    return {"model": f"{DIGEST} {len(config.get('key', ''))}"}
"""


def read_status(agent: Product) -> dict[str, Any]:
    return until(agent.status, what="the agent's status")


def deploy(fleet: Fleet, model: bytes) -> None:
    fleet.write("boiler.py", BOILER).with_name("model.bin").write_bytes(model)
    fleet.run("deploy", "boiler.py", "--to", "site=north", "--now")


def wait_for_model(fleet: Fleet, model: bytes, key: str = "") -> set[str]:
    """Wait for a row that was computed from `model` and `key`, and return the values of all rows."""
    expected = f"{hashlib.sha256(model).hexdigest()} {len(key)}"

    def read_values() -> set[str] | None:
        values = {row["value"] for row in fleet.query("SELECT DISTINCT value FROM readings_text WHERE name = 'model'")}
        return values if expected in values else None

    return until(read_values, 2 * DEADLINE_S, "a row of the new revision", poll_s=0.5)


def count_downloaded_bytes(agent: Product) -> int:
    size = 0
    for path in (agent.run_dir / "spool/deployments/blobs").glob("*"):
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size


@pytest.mark.parametrize("start_fleet", [fleet_under_up, fleet_on_mosquitto])
def test_20_mb_arrive_in_small_messages_despite_cuts_and_kills(
    tmp_path: Path, seed: int, start_fleet: Callable[[Path], AbstractContextManager[Fleet]]
) -> None:
    generator = random.Random(seed)
    model = generator.randbytes(20_000_000)
    with start_fleet(tmp_path) as fleet, LinkProxy(HOST, free_port(), HOST, fleet.mqtt_port) as link:
        deploy(fleet, model)
        observer = fleet.observe_broker()
        link.bytes_per_s = 2_000_000
        agent = fleet.add_device("pump-7", site="north", mqtt_port=link.port)
        for number in range(1, 5):
            until(lambda number=number: count_downloaded_bytes(agent) > number * 3_000_000, what="the download")
            if number % 2:
                assert link.cut(1.0, generator) == 1
            else:
                agent.kill()
                agent.start()
        wait_for_model(fleet, model)
        sizes = [len(payload) for topic, payload in observer.received if topic.startswith(DESIRED_TOPIC_PREFIX)]
    assert max(sizes) < 127 * KIB
    assert len(model) < sum(sizes) < len(model) + 2_000_000, "each attempt resumed the previous one"


def measure_row_delay_s(agent: Product) -> float:
    """Return the mean time from the spool's acceptance of a row to its acknowledgement, over several rows."""
    started_s, rounds = time.monotonic(), 8
    for _ in range(rounds):
        accepted = read_status(agent)["rows_accepted"]
        until(lambda accepted=accepted: read_status(agent)["rows_durable"] > accepted, what="an acknowledgement")
    return (time.monotonic() - started_s) / rounds


def test_download_at_128_kbit_delays_rows_by_at_most_two_seconds(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet, LinkProxy(HOST, free_port(), HOST, fleet.mqtt_port) as link:
        deploy(fleet, bytes(20_000_000))
        link.bytes_per_s = 16_000
        agent = fleet.add_device("pump-7", fleet.write("meter.py", METER), site="south", mqtt_port=link.port)
        until(lambda: read_status(agent)["rows_durable"], what="the first rows")
        idle_s = measure_row_delay_s(agent)
        fleet.run("devices", "set", "pump-7", "site=north")
        until(lambda: count_downloaded_bytes(agent) > 80_000, what="the chunks to reach their full size")
        downloaded, started_s = count_downloaded_bytes(agent), time.monotonic()
        busy_s = measure_row_delay_s(agent)
        # The file grows by a whole write buffer at a time, which takes this link 8 s on Python 3.14.
        written = count_downloaded_bytes(agent)
        until(lambda: count_downloaded_bytes(agent) > written, what="the next write")
        rate = (count_downloaded_bytes(agent) - downloaded) / (time.monotonic() - started_s)
        assert read_status(agent)["messages_resent"] == 0
    print(f"figure: rows take {idle_s:.2f} s alone and {busy_s:.2f} s beside a download of {rate:.0f} bytes/s")
    assert busy_s < idle_s + 2
    assert rate > link.bytes_per_s / 2


@pytest.mark.timeout(10 * DEADLINE_S)
def test_tls_a_deployment_and_a_call_work_beside_a_backlog_at_12_kbit(tmp_path: Path) -> None:
    model = random.randbytes(60_000)
    rule = '[[calls]]\nfunction = "level"\ntimeout_s = 60\n'
    with fleet_under_up(tmp_path, rule) as fleet, SlowLink(fleet.mqtt_port, kbit_per_s=12, round_trip_s=1.0) as link:
        observer = fleet.observe_broker()
        agent = fleet.add_device("pump-7", fleet.write("backlog.py", BACKLOG), site="north", mqtt_port=link.port)
        until(lambda: read_status(agent)["spool_bytes"] > 32 * KIB, what="a backlog")
        gateway = until(lambda: status_file.read_status(fleet.run_dir, "gateway"), what="the gateway")
        started_s = time.monotonic()
        with urllib.request.urlopen(f"{gateway['url']}/d/pump-7/f/level", timeout=DEADLINE_S) as response:  # noqa: S310
            assert b"42" in response.read()
        print(f"figure: at 12 kbit/s, a call took {time.monotonic() - started_s:.1f} s")
        fleet.write("boiler.py", BOILER).with_name("model.bin").write_bytes(model)
        fleet.run("deploy", "boiler.py", "--to", "site=north", "--now", timeout_s=5 * DEADLINE_S)
        fleet.wait(lambda: fleet.get_states("boiler")["pump-7"][1] == 1, "the revision", 4 * DEADLINE_S)
        status = read_status(agent)
        sent = sum(len(payload) for topic, payload in observer.received if topic.startswith(DESIRED_TOPIC_PREFIX))
    print(f"figure: at 12 kbit/s, a download of {len(model)} bytes took {sent}")
    assert len(model) < sent < 1.2 * len(model)
    assert status["spool_bytes"] > 16 * KIB, "the link was busy"
    assert (status["connections"], status["last_error"]) == (1, "")


def restart_server(fleet: Fleet, while_stopped: Callable[[], object]) -> None:
    up = fleet.services["up"]
    starts = up.stderr_path.read_text("utf-8").count("Ctrl-C ends")
    assert up.terminate() == 0
    while_stopped()
    up.start()
    until(lambda: up.stderr_path.read_text("utf-8").count("Ctrl-C ends") > starts, what="the server's start")


def test_device_that_missed_revisions_and_a_new_ca_converges_in_one_step(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:
        agent = fleet.add_device("pump-7", site="north")
        identity = agent.run_dir / "identity"
        deploy(fleet, b"first")
        before = wait_for_model(fleet, b"first")
        # The CA does not switch to a new key until every device has heard of it.
        fleet.run("ca", "rotate", "--dir", fleet.ca_dir)
        fleet.run("agent", "renew", "--identity", identity)
        assert agent.terminate() == 0
        old_issuer = x509.load_pem_x509_certificate((identity / "certificate.pem").read_bytes()).issuer
        restart_server(fleet, lambda: fleet.run("ca", "rotate", "--force", "--dir", fleet.ca_dir))
        deploy(fleet, b"second")
        fleet.run("secrets", "set", "boiler", "key", "--now", stdin="hunter2")
        deploy(fleet, b"fourth")

        observer = fleet.observe_broker()
        agent.start()
        assert len(wait_for_model(fleet, b"fourth", "hunter2") - before) == 1
        messages = [decode_from_controller(data) for topic, data in observer.received if "/desired/" in topic]
        state = next(message for message in messages if isinstance(message, SignedState))
        assert x509.load_pem_x509_certificate(state.certificate.encode()).issuer != old_issuer
        assert not any(b"second" in data for topic, data in observer.received if "/desired/" in topic)

        until(lambda: read_status(agent)["deployments"]["deployments"][0]["state"] == "running", what="the verdict")
        running = read_status(agent)["deployments"]
        restart_server(fleet, lambda: shutil.rmtree(fleet.data_dir / "controller"))
        until(lambda: read_status(agent)["deployments"]["state_id"] != running["state_id"], what="the empty state")
        rows = read_status(agent)["rows_accepted"]
        until(lambda: read_status(agent)["rows_accepted"] > rows + 10, what="more rows")
        assert read_status(agent)["deployments"]["deployments"] == running["deployments"]


@pytest.mark.parametrize("mqtt_version", ["3.1.1", "5"])
def test_broker_with_rules_from_before_deployments_does_not_disturb_rows(tmp_path: Path, mqtt_version: str) -> None:
    requires("mosquitto")
    ca = TestedAuthority(tmp_path, int(time.time()))
    broker_identity = ca.identity(tmp_path / "mqtt", "service:mqtt", HOST)
    rules = AccessControlList(build_rules()).render_acl_file().splitlines(keepends=True)
    old_rules = [line for line in rules if "/desired/" not in line and "/reported/" not in line]
    assert len(old_rules) < len(rules)
    (broker_identity / "acl").write_text("".join(old_rules))
    (tmp_path / "meter.py").write_text(METER)
    with (
        Mosquitto(tmp_path / "mosquitto", identity=str(broker_identity)) as broker,
        Acknowledger(broker.port, tls=client_context(ca.identity(tmp_path / "bridge", "service:bridge"))) as bridge,
    ):
        command = edgewater(
            "agent", "run", "--accept-deployments", tmp_path / "meter.py", "--mqtt", broker.url,
            "--mqtt-version", mqtt_version, "--identity", ca.identity(tmp_path / "identity", "pump-7"),
            "--dir", tmp_path / "spool", "--run-dir", tmp_path,
        )  # fmt: skip
        with Product(tmp_path, "agent-pump-7", command) as agent:
            until(lambda: bridge.rows > 60, what="rows, for longer than two reports take")
            status = read_status(agent)
    assert (status["connections"], status["last_error"], status["messages_resent"]) == (1, "", 0)
