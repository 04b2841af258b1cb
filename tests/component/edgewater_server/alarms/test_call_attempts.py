"""Calls as a fake gateway sees them: single requests, those of the running service, and `alarms try`."""

import json
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from edgewater.cli.main import main
from edgewater.status.services import GatewayStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import ManualClock
from edgewater.tls.identity import server_context
from edgewater_server.alarms.calls import restarts
from edgewater_server.alarms.calls.attempt import CallAttempt, CallResult, RunCheck, read_run, send_call
from edgewater_server.alarms.service import AlarmService
from edgewater_server.alarms.tracking.table import close_alarm, list_alarms
from lake.commits import Commits, open_commits
from lake.tables.schema import READINGS
from tests.support.data.certificates import Authority
from tests.support.wait import until

SETTINGS = """
[[alarms]]
name = "hot"
reading = "temperature"
above = 80
to = ["gas", "log"]

[to.gas]
call = "valve"
start = { open = 0 }
end = { open = 100 }

[to.log]
file = "alarms.jsonl"
"""


class FakeGateway(ThreadingHTTPServer):
    """Responds to each call with `response`: a status, headers and a body. With None, it closes the connection."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory = directory
        self.response: tuple[int, dict[str, str], str] | None = 200, {"Edgewater-Outcome": "done"}, "[]"
        self.calls: list[tuple[str, str, dict[str, str]]] = []
        self.is_broken = False
        self.start_s = 0.0
        self.clock = ManualClock()
        self.announce("http")

    def announce(self, scheme: str) -> None:
        StatusFile(self.directory / "run", "gateway").write(
            GatewayStatus(url=f"{scheme}://127.0.0.1:{self.server_port}")
        )

    def call(self, expires_s: float = 60, identity: Path | None = None) -> CallResult:
        attempt = CallAttempt(
            path="/d/a/f/valve", arguments="{}", identity=identity, timeout_s=10, expires_s=expires_s, trace="1" * 32
        )
        return send_call(self.directory, attempt, self.clock)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: FakeGateway

    def do_GET(self) -> None:
        if self.path.startswith("/runs/"):
            self._respond(self.server.response)
            return
        self.server.clock.advance(self.server.start_s)
        self._respond(None if self.server.is_broken else (200, {}, "[]"))

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.calls.append((self.path, body, dict(self.headers)))
        self._respond(self.server.response)

    def _respond(self, response: tuple[int, dict[str, str], str] | None) -> None:
        self.close_connection = response is None
        if response is not None:
            status, headers, body = response
            self.send_response(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


@pytest.fixture
def gateway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeGateway]:
    monkeypatch.chdir(tmp_path)
    Path("edgewater.toml").write_text(SETTINGS)
    with FakeGateway(tmp_path) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("status", "outcome", "retry_after", "expected"),
    [
        (204, "done", False, ("done", False)),
        (308, "done", False, ("failed", False)),
        (503, "done", True, ("failed", True)),
        (403, "refused", False, ("refused", False)),
        (503, "refused", True, ("refused", True)),
        (504, "too-late", True, ("refused", True)),
        (504, "unknown", False, ("unknown", True)),
        (500, "", False, ("unknown", True)),
    ],
)
def test_response_decides_the_outcome_and_whether_it_is_temporary(
    gateway: FakeGateway, status: int, outcome: str, retry_after: bool, expected: tuple[str, bool]
) -> None:
    gateway.response = status, {"Edgewater-Outcome": outcome} | ({"Retry-After": "2"} if retry_after else {}), ""
    assert gateway.call() == CallResult(expected[0], "", status, expected[1])


def test_connection_that_is_lost_is_unknown_only_after_the_call_was_sent(gateway: FakeGateway) -> None:
    gateway.response = None
    assert gateway.call().outcome == "unknown"
    gateway.is_broken = True
    assert (gateway.call().outcome, len(gateway.calls)) == ("refused", 1)


def test_gateway_gets_the_time_that_is_left_once_it_has_started(gateway: FakeGateway) -> None:
    gateway.start_s = 4
    assert [gateway.call(expires_s).outcome for expires_s in (60, 11, 12)] == ["done", "done", "refused"]
    assert [float(headers["Edgewater-Timeout"]) for _, _, headers in gateway.calls] == [10, 3]
    assert gateway.calls[0][2]["traceparent"].startswith(f"00-{'1' * 32}-")


def test_gateway_with_tls_needs_the_identity_of_the_receiver(gateway: FakeGateway, tmp_path: Path) -> None:
    authority = Authority()
    context = server_context(authority.identity(tmp_path / "gateway", "service:gateway"))
    gateway.socket = context.wrap_socket(gateway.socket, server_side=True)
    gateway.announce("https")
    assert "requires a client certificate; name its folder with identity" in gateway.call().detail
    identity = authority.identity(tmp_path / "own", "service:alarms")
    assert gateway.call(identity=identity).outcome == "done"
    rule = '[[calls]]\nfunction = "valve"\ncallers = "service:alarms"\n'
    Path("edgewater.toml").write_text(SETTINGS.replace("start =", 'identity = "own"\nstart =') + rule)
    assert main(["alarms", "try", "gas", "--dir", "."]) == 0


def test_try_checks_the_rules_and_the_gateway_but_calls_nothing(
    gateway: FakeGateway, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["alarms", "try", "gas", "--dir", "."]) == 0
    assert """/d/DEVICE/f/valve -H 'Content-Type: application/json' -d '{"open": 100}'""" in capsys.readouterr().out
    assert main(["alarms", "try", "gas", "--dir", "elsewhere"]) == 1
    assert "no gateway runs in elsewhere" in capsys.readouterr().err
    Path("edgewater.toml").write_text(f'{SETTINGS}[[calls]]\nfunction = "valve"\ncallers = "service:shop"')
    assert main(["alarms", "try", "gas", "--dir", "."]) == 1
    assert "no rule of [[calls]] lets @local call valve" in capsys.readouterr().err
    assert gateway.calls == []


def write_reading(lake: Commits, seq: int, value: float, **columns: Any) -> None:
    now = datetime.now(UTC)
    row = {"ts": now, "received_at": now, "device": "boiler-1", "epoch": 1, "seq": seq, "row": 0, "name": "temperature"}
    lake.write({"readings": pa.Table.from_pylist([row | {"value": value} | columns], READINGS)})


def test_service_calls_for_live_readings_only_and_tells_the_other_receivers_of_a_failure(
    gateway: FakeGateway, tmp_path: Path
) -> None:
    def list_told() -> list[str]:
        service.run_once()
        return [row["told"] for row in list_alarms(lake.snapshot(), datetime.now(UTC) - timedelta(hours=1))]

    with open_commits(tmp_path / "lake", create=True) as lake:
        service = AlarmService(Path("edgewater.toml"), tmp_path, lake)
        write_reading(lake, 1, 95, function="import", device="imported")
        write_reading(lake, 1, 95)
        assert main(["alarms", "test", "--dir", "."]) == 0
        assert gateway.calls == []
        until(lambda: list_told() == ["gas, log"], what="the start call")
        gateway.response = 403, {"Edgewater-Outcome": "refused"}, '{"error": "not allowed"}'
        write_reading(lake, 2, 20)
        until(lambda: list_told() == ["log", "gas (refused), log"], what="the alarm about the end call")
        problem = "call 2 of valve on boiler-1: refused (not allowed)"
        assert service.get_status_fields()["waiting_for"] == f"[to.gas]: {problem}"
        service.close()
    assert [call[:2] for call in gateway.calls] == [("/d/boiler-1/f/valve", f'{{"open": {n}}}') for n in (0, 100)]
    assert problem in json.loads(Path("alarms.jsonl").read_text().splitlines()[-1])["text"]


@pytest.mark.parametrize(
    ("response", "error"),
    [
        ((404, {"Edgewater-Outcome": "refused"}, ""), "status 404"),
        ((503, {"Edgewater-Outcome": "refused"}, '{"error": "a is offline"}'), "a is offline"),
        (None, "connection to the gateway was lost"),
    ],
)
def test_failed_check_has_a_reason_and_no_run(gateway: FakeGateway, response: Any, error: str) -> None:
    gateway.response = response
    result = read_run(gateway.directory, RunCheck(path="/runs/a/valve", identity=None, timeout_s=10))
    assert (result.run, error in result.error) == ("", True)


def test_restart_is_reported_to_operators_only_and_again_after_its_alarm_was_closed(
    gateway: FakeGateway, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def list_told() -> list[str]:
        service.run_once()
        return [row["told"] for row in list_alarms(lake.snapshot(), datetime.now(UTC)) if row["state"] == "raised"]

    def list_warnings() -> list[str]:
        service.run_once()
        return [notice["text"] for notice in service.get_status_fields()["notices"]]

    monkeypatch.setattr(restarts, "CHECK_INTERVAL_S", 0)
    monkeypatch.setattr("edgewater_server.alarms.status_poller.INTERVAL_S", 0)
    customer = '[to.customer]\nfile = "customer.jsonl"\ndevice = "boiler-1"\n'
    Path("edgewater.toml").write_text(SETTINGS.replace('"log"]', '"log", "customer"]') + customer)
    headers = {"Edgewater-Outcome": "done", "Edgewater-Run": "1"}
    gateway.response = 200, headers, "[]"

    with open_commits(tmp_path / "lake", create=True) as lake:
        service = AlarmService(Path("edgewater.toml"), tmp_path, lake)
        write_reading(lake, 1, 95)
        until(lambda: list_told() == ["customer, gas, log"], what="the start call")
        for number in (2, 3):
            headers["Edgewater-Run"] = str(number)
            until(lambda: list_told() == ["log", "customer, gas, log"], what="the alarm about the restart")
            [warning] = list_warnings()
            assert warning == json.loads(Path("alarms.jsonl").read_text().splitlines()[-1])["text"]

            close_alarm(lake, number, "ann")
            until(lambda: not list_warnings(), what="the end of the warning")
        service.close()
    assert len(gateway.calls) == 1
