"""Real agents with `send_interval_s` or `--once`, and what the last report of an agent says."""

import json
import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from edgewater.protocol import wire
from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.system.shared_files import last_good_files
from edgewater.tls.identity_files import RENEWAL, REVOKED
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.fleet import fleet_under_up
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import DEADLINE_S, until

IMPORTS = "import time\nfrom edgewater import continuous, every, on_stream, on_topic\n"
TANK = "@every(0.1)\ndef tank():\n    return {'level': 1}\n"
LEAK = "@every(0.1, stream='alarms')\ndef leak():\n    return {'litres': 1}\n"
ALL_KINDS = """
@every(0.01, stream="raw")
def sample():
    return {"value": 1}

@on_stream("raw", stream="doubled")
def double(rows):
    time.sleep(0.2)
    return [{"value": 2 * row["value"]} for row in rows]

@on_stream("doubled", stream="tripled", immediate=True)
def triple(rows):
    time.sleep(0.2)
    return [{"value": 3 * row["value"]} for row in rows]

@continuous(stream="fixes")
def gps():
    time.sleep(0.2)
    while True:
        yield {"value": 7}

@on_topic("doors/#")
def door(message):
    return {"open": 1}

def app(environ, start_response):
    start_response("200 OK", [])
    return [b""]
"""
OFFLINE_RULE = '[[alarms]]\nname = "offline"\nsilent = "usual"\nto = "log"\n[to.log]\nfile = "alarms.jsonl"\n'


@dataclass(frozen=True)
class Site:
    """A real broker and a fake bridge."""

    folder: Path
    url: str
    bridge: Acknowledger

    def create_agent(self, functions: str, *options: str, **environment: str) -> Product:
        file = self.folder / "logger.py"
        file.write_text(IMPORTS + functions)
        command = edgewater(
            "agent", "run", file, "--device", "tank-1", "--mqtt", self.url, "--dir", self.folder / "spool",
            "--run-dir", self.folder, "--http-port", "0", *options,
        )  # fmt: skip
        return Product(self.folder, "agent-tank-1", command, environment=environment)

    def run_once(self, functions: str, *options: str) -> int:
        with self.create_agent(functions, "--once", *options) as agent:
            return agent.wait(2 * DEADLINE_S)

    def list_rows(self) -> list[dict[str, Any]]:
        batches = [wire.decode_header(message) for message in self.bridge.accepted]
        return [
            {"stream": header.stream, **row}
            for header, body in batches
            for row in decode_rows(wire.batch_body(header, body), header.rows)
        ]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with EmbeddedMqtt(tmp_path / "run") as broker, Acknowledger(broker.port) as bridge:
        yield Site(tmp_path, broker.url, bridge)


def test_rows_wait_for_the_interval_or_the_stop_but_those_of_priority_0_do_not(site: Site) -> None:
    options = ("--send-interval-s", "600", "--stream-priorities", "alarms=0", "--drain-timeout-s", str(DEADLINE_S))
    with site.create_agent(TANK + LEAK, *options) as agent:
        until(lambda: site.bridge.rows >= 15, what="the urgent rows")
        assert {row["stream"] for row in site.list_rows()} == {"alarms"}
        assert agent.terminate() == 0
    headers = [wire.parse_message_header(message) for message in site.bridge.accepted]
    (held_back,) = [header for header in headers if header.stream == "readings"]
    assert held_back.rows > 5


def test_single_run_calls_each_timer_once_and_waits_for_its_readers(site: Site) -> None:
    assert site.run_once(ALL_KINDS, "--spool-commit-interval-s", "60") == 0
    values = sorted((row["stream"], row["value"]) for row in site.list_rows())
    assert values == [("doubled", 2), ("fixes", 7), ("raw", 1), ("tripled", 6)]
    until(lambda: site.bridge.reports[-1].ended, what="the last report, without a wake period")


@pytest.mark.parametrize(
    ("stop_signal", "is_under_up", "is_excused"),
    [(signal.SIGTERM, False, False), (signal.SIGINT, False, True), (signal.SIGTERM, True, True)],
)
def test_last_report_excuses_the_silence_only_after_ctrl_c_or_under_up(site, stop_signal, is_under_up, is_excused):
    environment = {last_good_files.VARIABLE: str(site.folder / "copies" / "agent")} if is_under_up else {}
    with site.create_agent(TANK, **environment) as agent:
        until(lambda: site.bridge.reports, what="the first report")
        signalled_us = time.time_ns() // 1000
        agent.signal(stop_signal)
        assert agent.wait() == 0

    def has_last_report():
        report = site.bridge.reports[-1]
        return report.time_us > signalled_us and report.ended == is_excused

    until(has_last_report, what="the last report")


@pytest.mark.extended
def test_single_run_without_rows_still_reports_its_wake_period_and_its_error(site: Site) -> None:
    assert site.run_once("@every(1)\ndef tank():\n    raise OSError('no sensor')\n", "--send-interval-s", "3600") == 0
    until(lambda: any("no sensor" in report.problem for report in site.bridge.reports), what="the last report")
    assert {(report.interval_s, report.ended) for report in site.bridge.reports} == {(3600, False)}


def test_single_run_exits_with_3_if_no_bridge_answers_and_the_next_one_sends_the_rows(site: Site) -> None:
    site.bridge.answering = False
    assert site.run_once(TANK, "--drain-timeout-s", "0.2") == 3
    site.bridge.answering = True
    assert site.run_once(TANK) == 0
    assert site.bridge.rows == 2


@pytest.mark.extended
def test_single_run_ends_although_calls_time_out_or_crash(site: Site) -> None:
    functions = "@every(1, timeout=0.2)\ndef hangs():\n    time.sleep(600)\n"
    functions += "@every(1)\ndef crashes():\n    import os\n    os._exit(1)\n"
    assert site.run_once(functions + TANK) == 0
    assert site.bridge.rows == 1
    until(lambda: any("within its timeout" in report.problem for report in site.bridge.reports), what="the report")


@pytest.mark.extended
def test_single_run_abandons_a_call_without_a_timeout_after_a_minute(site: Site) -> None:
    assert site.run_once("@every(3600)\ndef hangs():\n    time.sleep(600)\n" + TANK) == 0
    assert site.bridge.rows == 1
    until(lambda: "hangs did not finish within 60 s" in site.bridge.reports[-1].problem, what="the last report")


def test_single_run_refuses_deployments(site: Site) -> None:
    with site.create_agent(TANK, "--once", "--accept-deployments") as agent:
        assert agent.wait() != 0
        assert "--once cannot accept deployments" in agent.tail()


@pytest.mark.extended
def test_single_run_waits_for_the_clock_before_its_drain_timeout_begins(site: Site) -> None:
    shift = site.folder / "clock"
    shift.write_bytes((-time.time_ns() + 60 * 10**9).to_bytes(8, "little", signed=True))
    path = f"{ROOT / 'tests' / 'support' / 'faults' / 'chaos_clock'}:{ROOT}"
    options = ("--once", "--clock-wait-s", "3", "--drain-timeout-s", "2")
    with site.create_agent(TANK, *options, PYTHONPATH=path, CHAOS_CLOCK=str(shift)) as agent:
        assert agent.wait() == 0
    assert site.bridge.rows == 1
    assert "the clock of this device is not set" in site.bridge.reports[0].problem


@pytest.mark.extended
@pytest.mark.timeout(5 * DEADLINE_S)
def test_only_the_sleeping_device_that_stays_away_raises_an_alarm(tmp_path: Path) -> None:
    """An agent that names no interval is silent after 40 s, and the flat battery shows after 44 s."""
    with fleet_under_up(tmp_path, OFFLINE_RULE) as fleet, ExitStack() as exits:
        file = fleet.write("tank.py", IMPORTS + TANK)
        (join_token,) = re.findall(r"--join (\S+)", fleet.run("enroll"))

        def build_words(device: str, *options: str) -> list[str | Path]:
            folder = tmp_path / device
            return ["agent", "run", file, "--join", join_token, "--device", device, "--dir", folder, *options]

        options = ("--send-interval-s", "600", "--accept-deployments", "--run-dir", str(tmp_path))
        metered = exits.enter_context(Product(tmp_path, "agent-metered", edgewater(*build_words("metered", *options))))
        until(lambda: metered.ready()["bridge_answered"], what="the connection")
        fleet.run(*build_words("by-hand", "--once"))
        wake = build_words("battery", "--once", "--send-interval-s", "11")
        fleet.run(*wake)

        # A day later, a wake also fetches the revocation list.
        identity = tmp_path / "battery" / "identity"
        revoked = (identity / REVOKED).read_text()
        fleet.run("ca", "revoke", fleet.issue("stolen").name, "--dir", fleet.ca_dir)
        os.utime(identity / RENEWAL, (time.time() - 86_401,) * 2)
        fleet.run(*wake)
        assert (identity / REVOKED).read_text() != revoked

        alarms = fleet.run_dir / "alarms.jsonl"
        fleet.wait(lambda: alarms.exists() and alarms.read_text().endswith("\n"), "the alarm", 2 * DEADLINE_S)
        assert [json.loads(line)["device"] for line in alarms.read_text().splitlines()] == ["battery"]
        status = json.loads(fleet.run("status", "--json", status=1))
        assert [device["device"] for device in status["devices"]["devices"] if device["silent"]] == ["battery"]
        rows = fleet.query("SELECT device, count(*) AS n FROM readings WHERE device <> 'metered' GROUP BY 1 ORDER BY 1")
        assert rows == [{"device": "battery", "n": 2}, {"device": "by-hand", "n": 1}]
        assert fleet.controller.get_device("metered").online


@pytest.mark.extended
def test_rows_do_not_wait_while_a_revision_is_on_trial(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:
        fleet.add_device("tank-1", "--send-interval-s", "600", "--batch-rows", "16384")
        file = fleet.write("tank.py", IMPORTS + TANK)
        with Product(tmp_path, "deploy", edgewater("deploy", file, "--to", "tank-1", "--dir", fleet.data_dir)):
            fleet.wait_for_latest("level", {"tank-1": 1})
            assert fleet.get_states("tank") == {"tank-1": ("trial", 1)}
