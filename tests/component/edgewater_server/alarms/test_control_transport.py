"""The values of controls as fake brokers and a fake gateway receive them."""

import json
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer
from typing import Any

import pytest

from edgewater.status.brokers import MqttStatus
from edgewater.status.services import GatewayStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.controls import network_transport
from edgewater_server.alarms.controls.network_transport import NetworkTransport
from edgewater_server.alarms.controls.transport import SendResult
from edgewater_server.alarms.definition.rules_file import RulesFile
from tests.support.wait import DEADLINE_S, until

SETTINGS = """
[controls.plug]
device = "plug-*"
mqtt = "cmnd/{device}/POWER"
on = "ON"
off = "OFF"
confirm = "POWER"

[controls.pump]
device = "well-*"
call = "relay"
on = { closed = true }
off = { closed = false }

[[calls]]
function = "relay"
safe = true
timeout_s = 8
"""


class FakeBroker(ThreadingTCPServer):
    """Notes the first byte, topic, expiry and payload of each PUBLISH. It sends CONNACK only while `accepts` is set."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), BrokerHandler)
        self.port = self.server_address[1]
        self.accepts = threading.Event()
        self.accepts.set()
        self.answers_pings = True
        self.connections = 0
        self.messages: list[tuple[int, str, int, str]] = []

    @property
    def payloads(self) -> list[str]:
        return [message[-1] for message in self.messages]


class BrokerHandler(StreamRequestHandler):
    server: FakeBroker

    def handle(self) -> None:
        broker = self.server
        broker.connections += 1
        while len(header := self.rfile.read(2)) == 2:
            body = self.rfile.read(header[1])
            if header[0] == 0x10:
                broker.accepts.wait(DEADLINE_S)
                self.wfile.write(b"\x20\x03\x00\x00\x00")
            elif header[0] >> 4 == 3:
                topic, rest = body[2 : 2 + body[1]], body[2 + body[1] :]
                broker.messages.append((header[0], topic.decode(), int.from_bytes(rest[2:6]), rest[6:].decode()))
            elif header[0] == 0xC0 and broker.answers_pings:
                self.wfile.write(b"\xd0\x00")
            else:
                return


class FakeGateway(ThreadingHTTPServer):
    """Responds to each call with `response`, which is a status, an outcome and a body, once `responds` is set."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), GatewayHandler)
        self.response = 200, "done", "[]"
        self.responds = threading.Event()
        self.responds.set()
        self.calls: list[tuple[str, Any, float]] = []


class GatewayHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: FakeGateway

    def do_GET(self) -> None:
        self._respond(200, "done", "[]")

    def do_POST(self) -> None:
        arguments = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.calls.append((self.path, arguments, float(self.headers["Edgewater-Timeout"])))
        self.server.responds.wait(DEADLINE_S)
        self._respond(*self.server.response)

    def _respond(self, status: int, outcome: str, body: str) -> None:
        self.send_response(status)
        for name, value in {"Edgewater-Outcome": outcome, "Edgewater-Run": "r1", "Content-Length": len(body)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


class Site:
    """A stack's own broker, an extra one, a gateway, and a transport that uses them."""

    def __init__(self, folder: Path) -> None:
        self.own, self.extra, self.gateway = self.servers = FakeBroker(), FakeBroker(), FakeGateway()
        for server in self.servers:
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        StatusFile(folder / "run", "mqtt").write(MqttStatus(host="127.0.0.1", port=self.own.port))
        StatusFile(folder / "run", "gateway").write(GatewayStatus(url=f"http://127.0.0.1:{self.gateway.server_port}"))
        (file := folder / "edgewater.toml").write_text(
            f'{SETTINGS}[bridge]\nmqtt = "mqtt://127.0.0.1:{self.extra.port}"'
        )

        self.clock = ManualClock()
        rules_file = RulesFile(file, self.clock)
        self.controls = rules_file.rules.controls
        self.transport = NetworkTransport(folder, rules_file, self.clock)

    def start(self, device: str, value: str, left_s: float = 10) -> Future[SendResult]:
        control = self.controls["plug" if device.startswith("plug") else "pump"]
        return self.transport.start_send(control, device, value, self.clock.monotonic_s() + left_s)

    def send(self, device: str, value: str, left_s: float = 10) -> SendResult:
        return self.start(device, value, left_s).result(DEADLINE_S)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(network_transport, "_CALLS_MAX", 2)
    site = Site(tmp_path)
    yield site
    for server in site.servers:
        server.shutdown()
        server.server_close()


def test_each_broker_gets_the_command_with_qos_0_unretained_and_with_its_expiry(site: Site) -> None:
    assert site.send("plug-1", "on") == ("done", "", "")
    until(lambda: site.own.messages and site.extra.messages, what="both brokers")
    assert site.own.messages == site.extra.messages == [(0x30, "cmnd/plug-1/POWER", 10, "ON")]


def test_hanging_broker_delays_nobody_and_then_gets_only_the_newest_command_of_each_target(site: Site) -> None:
    site.own.accepts.clear()
    started_s = time.monotonic()
    for device, value in (("plug-1", "on"), ("plug-2", "on"), ("plug-1", "off")):
        assert site.send(device, value).outcome == "done"
    assert time.monotonic() - started_s < 3

    site.own.accepts.set()
    until(lambda: len(site.own.messages) == 2, what="the waiting commands")
    assert (site.own.payloads, site.own.connections, site.extra.payloads) == (["ON", "OFF"], 1, ["ON", "ON", "OFF"])


def test_command_is_refused_if_its_deadline_passes_while_connecting(site: Site) -> None:
    for broker in (site.own, site.extra):
        broker.accepts.clear()
    attempt = site.start("plug-1", "on")
    until(lambda: site.own.connections and site.extra.connections, what="the connections")
    site.clock.advance(10)
    for broker in (site.own, site.extra):
        broker.accepts.set()

    assert attempt.result(DEADLINE_S).outcome == "refused"
    assert site.own.messages == site.extra.messages == []


def test_outcome_is_refused_only_if_no_broker_may_have_the_command(site: Site) -> None:
    site.own.socket.shutdown(socket.SHUT_RDWR)
    site.extra.answers_pings = False
    result = site.send("plug-1", "on")
    assert result.outcome == "unknown"
    assert f"the broker mqtt://127.0.0.1:{site.own.port} cannot be reached: Connection refused" in result.reason

    site.extra.socket.shutdown(socket.SHUT_RDWR)
    assert site.send("plug-1", "on").outcome == "refused"


@pytest.mark.parametrize(
    ("response", "result"),
    [
        ((200, "done", "[]"), ("done", "", "r1")),
        ((500, "done", "stuck"), ("unknown", "relay on well-1 failed with status 500: stuck", "r1")),
        ((504, "unknown", '{"error": "no response"}'), ("unknown", "no response", "r1")),
        ((503, "refused", '{"error": "it is offline"}'), ("refused", "it is offline", "")),
    ],
)
def test_call_has_the_outcome_and_run_that_the_gateway_reports(
    site: Site, response: tuple[int, str, str], result: tuple[str, str, str]
) -> None:
    site.gateway.response = response
    assert site.send("well-1", "on") == result
    assert site.gateway.calls == [("/d/well-1/f/relay", {"closed": True}, 8)]


def test_calls_beyond_the_limit_wait_with_their_deadlines_and_delay_no_run_check(site: Site) -> None:
    site.gateway.responds.clear()
    attempts = [site.start(f"well-{number}", "off", left_s) for number, left_s in enumerate((10, 10, 4, 10))]
    until(lambda: len(site.gateway.calls) == 2, what="the first calls")
    assert site.transport.start_run_check(site.controls["pump"], "well-1").result(DEADLINE_S).run == "r1"
    site.clock.advance(5)
    site.gateway.responds.set()

    assert [attempt.result(DEADLINE_S).outcome for attempt in attempts] == ["done", "done", "refused", "done"]
    assert site.gateway.calls[2:] == [("/d/well-3/f/relay", {"closed": False}, 5)]
