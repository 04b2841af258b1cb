"""Test the agent as a process, against a broker and a minimal bridge. Every batch that the spool accepts must arrive,
whichever process is killed.
"""

import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edge_agent.spool.spool import read_ledger
from edgewater.protocol import wire
from edgewater.protocol.wire import Kind
from tests.support.cases import extended_except
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.ports import free_port, listens
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary, requires
from tests.support.services.servers import EmbeddedMqtt, Server
from tests.support.wait import DEADLINE_S, until

DEVICE = "pump-7"
COUNTING = """
from edgewater import every

count = 0

@every(0.02)
def counting():
    global count
    count += 10
    return [("count", number) for number in range(count - 10, count)]
"""
CRASH_POINTS = [
    "agent.spool.before_commit:3",
    "agent.spool.after_commit:3",
    "agent.send.before:3",
    "agent.send.after:3",
    "agent.trim.before:2",
    "agent.trim.after:2",
]


@pytest.fixture(params=extended_except(["embedded_mqtt", "mosquitto"], "embedded_mqtt"))
def broker(request: pytest.FixtureRequest) -> Server:
    """The embedded broker, then Mosquitto."""
    found: Server = request.getfixturevalue(request.param)
    return found


class Agent(Product):
    """An agent process. By default it runs a function that counts upwards."""

    def __init__(self, tmp_path: Path, urls: str, *options: str, file: str | None = COUNTING) -> None:
        self.spool = tmp_path / "spool"
        files = []
        if file is not None:
            files = [tmp_path / "counting.py"]
            files[0].write_text(file)
        command = edgewater(
            "agent", "run", *files, "--device", DEVICE, "--mqtt", urls, "--dir", self.spool,
            "--run-dir", tmp_path / "run", "--ledger", "true", "--stall-s", "0.5",
            "--drain-timeout-s", str(DEADLINE_S), *options,
        )  # fmt: skip
        super().__init__(tmp_path / "run", f"agent-{DEVICE}", command)

    def until_accepted(self, rows: int) -> dict[str, Any]:
        """Wait until this process has accepted at least `rows` rows, and return its status."""

        def enough() -> dict[str, Any] | None:
            status = self.status()
            return status if status is not None and status["rows_accepted"] >= rows else None

        return until(enough, what=f"{rows} rows accepted: {self.tail()}")

    def ledger(self) -> list[bytes]:
        """Return the messages that the spool has accepted over all starts, sorted."""
        return sorted(read_ledger(self.spool))


@pytest.fixture
def responder(broker: Any) -> Iterator[Acknowledger]:
    """Run a minimal bridge that acknowledges batches."""
    with Acknowledger(broker.port) as found:
        yield found


def url(broker: Any) -> str:
    """As the agent takes it."""
    return f"mqtt://127.0.0.1:{broker.port}"


def test_agent_delivers_accepted_rows_and_exits_0_after_draining_on_sigterm(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    with Agent(tmp_path, url(broker)) as agent:
        agent.until_accepted(300)
        assert agent.terminate() == 0
        status = agent.status()
    assert status is not None
    assert responder.accepted
    assert sorted(responder.accepted) == agent.ledger()
    assert status["rows_accepted"] == status["rows_sent"] == status["rows_durable"] == responder.rows
    assert (status["spool_batches"], status["unacked_bytes"], status["functions"][0]["failed"]) == (0, 0, 0)
    header = wire.parse_message_header(responder.accepted[0])
    assert (header.device, header.stream, header.function) == (DEVICE, "readings", "counting")


@pytest.mark.extended
def test_agent_without_a_function_file_sends_host_metrics(tmp_path: Path, broker: Any, responder: Acknowledger) -> None:
    with Agent(tmp_path, url(broker), file=None) as agent:
        agent.until_accepted(20)
        assert agent.terminate() == 0
    header, body = wire.decode_header(responder.accepted[-1])
    names = next(column for column in wire.decode_columns(header, body) if column.name == "name").names
    assert header.function == "host"
    assert {"load_1m", "memory_used_bytes", "cpu_percent"} <= set(names)


@pytest.mark.extended
def test_agent_loses_no_batch_when_the_broker_is_killed(tmp_path: Path, broker: Any, responder: Acknowledger) -> None:
    with Agent(tmp_path, url(broker)) as agent:
        for round_ in (1, 2):
            agent.until_accepted(200 * round_)
            broker.kill()
            agent.until_accepted(200 * round_ + 100)
            broker.start()
        until(lambda: (agent.status() or {}).get("bridge_answered"), what="the agent's return")
        assert agent.terminate() == 0
    assert sorted(responder.accepted) == agent.ledger()


def test_agent_drains_and_closes_earlier_epochs_after_being_killed(
    tmp_path: Path, broker: Any, responder: Acknowledger
) -> None:
    agent = Agent(tmp_path, url(broker))
    for _ in range(3):
        agent.start()
        agent.until_accepted(150)
        agent.kill()
    with agent:
        agent.until_accepted(50)
        assert agent.terminate() == 0
    accepted = agent.ledger()
    assert sorted(responder.accepted) == accepted
    epochs = {wire.parse_message_header(message).epoch for message in accepted}
    assert len(epochs) == 4
    assert {epoch for _, epoch in responder.closed} == epochs - {max(epochs)}


@pytest.mark.extended
@pytest.mark.parametrize("point", CRASH_POINTS)
def test_agent_delivers_each_batch_once_after_a_kill_at_a_crash_point(
    tmp_path: Path, embedded_mqtt: Any, point: str
) -> None:
    with Acknowledger(embedded_mqtt.port) as responder:
        # By default, only the first batch is committed while a bridge acknowledges them.
        options = ("--spool-commit-interval-s", "0") if point.startswith("agent.spool.") else ()
        agent = Agent(tmp_path, url(embedded_mqtt), *options)
        agent.environment["EDGEWATER_CRASH_POINT"] = point
        agent.start()
        assert agent.wait() == -signal.SIGKILL
        del agent.environment["EDGEWATER_CRASH_POINT"]
        with agent:
            agent.until_accepted(50)
            assert agent.terminate() == 0
        assert sorted(responder.accepted) == agent.ledger()


@pytest.mark.extended
def test_agent_killed_while_closing_an_epoch_sends_the_close_record_again(tmp_path: Path, embedded_mqtt: Any) -> None:
    with Acknowledger(embedded_mqtt.port) as responder:
        agent = Agent(tmp_path, url(embedded_mqtt))
        with agent:
            agent.until_accepted(50)
            assert agent.terminate() == 0
        agent.environment["EDGEWATER_CRASH_POINT"] = "agent.close"
        agent.start()
        assert agent.wait() == -signal.SIGKILL
        del agent.environment["EDGEWATER_CRASH_POINT"]
        with agent:
            agent.until_accepted(20)
            until(lambda: responder.closed, what="a close record")
            assert agent.terminate() == 0
        assert sorted(responder.accepted) == agent.ledger()


@pytest.mark.extended
def test_agent_without_a_bridge_exits_3_and_sends_its_batches_on_the_next_start(
    tmp_path: Path, embedded_mqtt: Any
) -> None:
    agent = Agent(tmp_path, url(embedded_mqtt), "--drain-timeout-s", "0.5")
    with agent:
        agent.until_accepted(50)
        assert agent.terminate() == 3
    assert "left in the spool" in agent.tail()
    with Acknowledger(embedded_mqtt.port) as responder:
        with agent:
            agent.until_accepted(20)
            until(lambda: responder.closed, what="the earlier epoch to be drained")
        assert {wire.parse_message_header(message).kind for message in responder.accepted} == {Kind.BATCH}


@pytest.mark.extended
def test_draining_agent_exits_at_once_on_a_second_sigint(tmp_path: Path, embedded_mqtt: Any) -> None:
    agent = Agent(tmp_path, url(embedded_mqtt), "--drain-timeout-s", "600")
    with agent:
        agent.until_accepted(50)
        agent.signal(signal.SIGINT)
        until(lambda: (agent.status() or {}).get("state") == "draining", what="the drain")
        agent.signal(signal.SIGINT)
        assert agent.wait() == 3


@pytest.mark.extended
def test_busy_function_process_ends_when_the_agent_is_killed(tmp_path: Path, embedded_mqtt: Any) -> None:
    busy = "from edgewater import every\n@every(0.01)\ndef busy():\n    while True: pass\n"
    agent = Agent(tmp_path, url(embedded_mqtt), file=busy)
    agent.start()
    status = until(lambda: next((s for s in [agent.status()] if s and s["functions"][0]["state"] == "running"), None))
    pid = status["functions"][0]["pid"]
    agent.kill()

    def gone() -> bool:
        try:
            return "Z" in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2]
        except FileNotFoundError:
            return True

    until(gone, what="the function's process to end")


def test_agent_fails_over_when_one_of_two_brokers_is_down(tmp_path: Path, embedded_mqtt: Any) -> None:
    urls = f"mqtt://127.0.0.1:{free_port()};weight=100,{url(embedded_mqtt)};weight=1"
    with Acknowledger(embedded_mqtt.port) as responder:
        with Agent(tmp_path, urls, "--balancing", "weighted") as agent:
            until(lambda: responder.accepted, what="a batch")
            assert agent.terminate() == 0
        assert sorted(responder.accepted) == agent.ledger()


@pytest.mark.extended
def test_agent_delivers_every_batch_over_mqtt_5(tmp_path: Path, mosquitto: Any) -> None:
    with Acknowledger(mosquitto.port) as responder:
        with Agent(tmp_path, mosquitto.url, "--mqtt-version", "5") as agent:
            agent.until_accepted(100)
            assert agent.terminate() == 0
        assert sorted(responder.accepted) == agent.ledger()


def test_full_spool_with_reject_policy_blocks_functions_and_drops_nothing(tmp_path: Path, embedded_mqtt: Any) -> None:
    file = (
        "import os\nfrom array import array\nfrom edgewater import every, readings\n@every(0.001)\ndef flood():\n"
        "    noise = array('d', os.urandom(80000))\n"
        "    times = array('q', [1_700_000_000_000_000]) * 10000\n"
        "    return readings(ts=times, names=['a'], codes=array('B', bytes(10000)), values=noise)\n"
    )
    agent = Agent(tmp_path, url(embedded_mqtt), "--spool-bytes-max", str(8 << 20), "--drain-timeout-s", "0", file=file)
    with agent:
        full = until(
            lambda: next((s for s in [agent.status()] if s and "spool_bytes_max" in s["last_error"]), None),
            2 * DEADLINE_S,
        )
        later = until(lambda: next((s for s in [agent.status()] if s and s["at"] > full["at"] + 1), None))
        assert later["rows_accepted"] == full["rows_accepted"]
        assert later["batches_dropped"] == 0
        assert 7 << 20 < later["spool_bytes"] <= 8 << 20
        with Acknowledger(embedded_mqtt.port):
            agent.until_accepted(full["rows_accepted"] + 100_000)
        assert agent.terminate() == 0


@pytest.mark.extended
def test_waiting_camera_holds_up_no_reading_and_every_row_is_delivered(tmp_path: Path, embedded_mqtt: Any) -> None:
    file = (
        "import os\nfrom edgewater import every\n"
        "@every(0.01, stream='photos')\ndef camera(): return {'photo': os.urandom(400_000)}\n"
        "@every(0.01)\ndef level(): return {'level': 1.0}\n"
        "sizes = iter([500_000])\n"
        "@every(0.01, stream='scans')\ndef scanner(): return [{'scan': bytes(size)} for size in sizes]\n"
    )
    with Agent(tmp_path, url(embedded_mqtt), "--spool-bytes-max", "8MiB", file=file) as agent:
        full = until(lambda: next((s for s in [agent.status()] if s and s["notices"]), None), 2 * DEADLINE_S)
        assert full["notices"][0]["text"].startswith("function camera waits: the spool has no room for large values")
        assert agent.until_accepted(full["rows_accepted"] + 100)["spool_bytes"] < 7 << 20
        until(lambda: any("lower a picture's" in function["last_error"] for function in agent.status()["functions"]))

        with Acknowledger(embedded_mqtt.port) as responder:
            until(lambda: not agent.status()["notices"], what="the camera to continue")
            assert agent.terminate() == 0
        assert sorted(responder.accepted) == agent.ledger()
        assert agent.status()["rows_dropped"] == 0


@pytest.mark.extended
def test_agent_connects_over_tls_only_if_it_trusts_the_broker_certificate(tmp_path: Path) -> None:
    requires("mosquitto")
    requires("openssl")
    binary = mosquitto_binary()
    openssl = shutil.which("openssl")
    certificate, key, configuration = (tmp_path / name for name in ("broker.crt", "broker.key", "mosquitto.conf"))
    subprocess.run(
        [openssl, "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=localhost", "-addext",
         "subjectAltName=DNS:localhost", "-keyout", str(key), "-out", str(certificate)],
        check=True, capture_output=True, timeout=DEADLINE_S,
    )  # fmt: skip
    plain, secure = free_port(), free_port()
    configuration.write_text(
        f"user root\nallow_anonymous true\nlistener {plain} 127.0.0.1\nlistener {secure} 127.0.0.1\n"
        f"certfile {certificate}\nkeyfile {key}\n"
    )
    broker = subprocess.Popen([binary, "-c", str(configuration)], stderr=subprocess.DEVNULL)
    try:
        until(lambda: listens("127.0.0.1", plain) and listens("127.0.0.1", secure), what="mosquitto's ports")
        agent = Agent(tmp_path, f"mqtts://localhost:{secure}")
        with Acknowledger(plain) as responder:
            with agent:
                until(lambda: "certificate" in (agent.status() or {}).get("last_error", ""), what="a refusal")
                agent.kill()
            agent.environment["SSL_CERT_FILE"] = str(certificate)
            with agent:
                agent.until_accepted(50)
                assert agent.terminate() == 0
            assert sorted(responder.accepted) == agent.ledger()
    finally:
        broker.terminate()
        broker.wait()


@pytest.mark.extended
def test_agent_connects_to_the_url_printed_by_an_ipv6_broker(tmp_path: Path) -> None:
    broker = EmbeddedMqtt(tmp_path / "broker")
    broker.host = "::1"
    with broker:
        printed = until(lambda: re.search(r"MQTT broker at (\S+)", broker.process.tail()), what="the broker's URL")
        with Agent(tmp_path, printed[1]) as agent:
            found = until(lambda: (agent.status() or {}).get("connected"), what=f"a connection: {agent.tail()}")
            assert found == printed[1] == f"mqtt://[::1]:{broker.port}"
            agent.kill()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--mqtt", "http://x"], "is not mqtt://host:port"),
        (["--device", "a b"], "device name"),
        (["--spool-policy", "drop"], "use one of reject"),
        (["--functions", "hots"], "no built-in function hots"),
        (["missing.py"], "does not exist"),
        (["--stream-priorities", "a=9"], "stream=0 to stream=3"),
        (["--spool-bytes-max", "8388608", "--unacked-bytes-max", "8388608"], "twice unacked_bytes_max"),
    ],
)
def test_agent_with_an_invalid_setting_prints_one_line_and_exits_1(
    tmp_path: Path, options: list[str], message: str
) -> None:
    agent = Product(tmp_path / "run", "agent", edgewater("agent", "run", "--dir", tmp_path / "spool", *options))
    agent.start()
    assert agent.wait() == 1
    assert message in agent.tail()
    assert agent.tail().count("\n") == 1


@pytest.mark.extended
def test_second_agent_on_the_same_spool_exits_with_an_error(tmp_path: Path, embedded_mqtt: Any) -> None:
    with Agent(tmp_path, url(embedded_mqtt), "--drain-timeout-s", "0") as agent:
        agent.ready()
        second = Product(tmp_path / "second", "second", agent.command)
        second.start()
        assert second.wait() == 1
        assert "in use by another process" in second.tail()


@pytest.mark.usefixtures("executed")
def test_connected_agent_with_tls_loads_no_native_package_except_msgspec(
    tmp_path: Path, embedded_mqtt: Any, record_property
) -> None:
    urls = f"{url(embedded_mqtt)},mqtts://127.0.0.1:{free_port()}"
    with Acknowledger(embedded_mqtt.port), Agent(tmp_path, urls) as agent:
        agent.until_accepted(500)
        until(lambda: (agent.status() or {}).get("bridge_answered"), what="an answer")
        rollup = Path(f"/proc/{agent.pid}/smaps_rollup").read_text()
        pss_kib = int(next(line.split()[1] for line in rollup.splitlines() if line.startswith("Pss:")))
        record_property("agent with TLS, PSS, MiB", pss_kib / 1024)
        mapped = Path(f"/proc/{agent.pid}/maps").read_text()
        assert set(re.findall(r"/site-packages/(\w+)", mapped)) == {"msgspec"}
        assert agent.terminate() == 0
