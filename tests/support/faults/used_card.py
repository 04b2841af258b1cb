"""The card of a joined device with a deployment, a function's state and a backlog, and starts of its agent from it.

    with used_card(tmp_path) as card:
        card.restore("killed")
        (card.folder / "spool/spool.sqlite").write_bytes(b"")
        outcome = card.start_agent()

Each start meets a broker and a bridge that has none of its rows. The controller and the CA are down, so nothing is
repaired with their help. All connections go to 127.0.0.1.
"""

import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from edgewater.protocol.batch_to_rows import decode_rows
from edgewater.protocol.wire import batch_body, decode_header
from edgewater.tls.identity import client_context
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.processes import Product
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.services.servers import EmbeddedMqtt
from tests.support.wait import until

DEVICE = "well-1"
METER = """\
# /// script
# [tool.edgewater]
# include = ["call_counter.py"]
# ///
import time
from call_counter import count_call
from edgewater import every

@every(0.1)
def meter():
    count_call()
    return {"measured_at": time.time()}
"""
CALL_COUNTER = """\
from contextlib import suppress
from edgewater import state_dir

def count_call():
    path = state_dir() / "calls"
    calls = path.read_text() if path.exists() else ""
    with suppress(OSError):
        path.write_text(str(int(calls) + 1 if calls.isdecimal() else 1))
"""
_RECORD_READS = """\
import os, sys
reads = os.open("reads", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
def record(event, arguments):
    if event == "open" and isinstance(arguments[0], (str, os.PathLike)):
        if not arguments[2] & (os.O_WRONLY | os.O_CREAT):
            os.write(reads, os.fsencode(os.path.abspath(arguments[0])) + b"\\n")
sys.addaudithook(record)
from edgewater.cli.main import main
sys.exit(main())
"""


@dataclass(frozen=True)
class Outcome:
    """What one start has led to. A row is the time at which it was measured."""

    has_exited: bool
    exit_status: int
    old_rows: list[float]
    new_rows: list[float]
    problems: set[str]
    """The problems of all health reports. It is empty only if the agent did not connect."""
    log: str
    files_read: set[str]
    """The files on the card that the agent's own Python code has tried to read, even if they are missing."""


class UsedCard:
    """A device's folder, and two images of it: "stopped" after a clean stop, and "killed", whose spool has a WAL."""

    def __init__(self, fleet: Fleet) -> None:
        self.folder = fleet.directory / "card"
        self._directory = fleet.directory
        self._port = fleet.mqtt_port
        self._bridge_identity = fleet.issue("service:bridge")

    def create_agent(self, *options: str) -> Product:
        """Return an agent with an empty run folder, as after a reboot."""
        run_dir = self._directory / "agent-run"
        shutil.rmtree(run_dir, ignore_errors=True)
        arguments = ["agent", "run", "--identity", self.folder / "identity", "--dir", self.folder / "spool"]
        arguments += ["--run-dir", run_dir, "--accept-deployments", "--http-port", "0", "--clock-wait-s", "0"]
        arguments += ["--spool-commit-interval-s", "0", "--send-interval-s", "1"]
        arguments += ["--stream-priorities", "readings=0", "--flush-interval-s", "0"]
        if "--join" not in options:
            arguments += ["--mqtt", f"mqtts://127.0.0.1:{self._port}"]
        return Product(run_dir, f"agent-{DEVICE}", [sys.executable, "-c", _RECORD_READS, *arguments, *options])

    def save(self, image: str) -> None:
        shutil.copytree(self.folder, self._directory / "images" / image)

    def restore(self, image: str) -> None:
        for path in self.folder.iterdir():  # The folder itself may be a mount point.
            shutil.rmtree(path)
        shutil.copytree(self._directory / "images" / image, self.folder, dirs_exist_ok=True)

    def list_files(self) -> list[str]:
        return sorted(str(path.relative_to(self.folder)) for path in self.folder.rglob("*") if path.is_file())

    def start_agent(self) -> Outcome:
        """Run the agent until it exits, or has sent a new row, or has reported that it needs the controller."""
        started_s = time.time()
        agent = self.create_agent("--drain-timeout-s", "30")
        with Acknowledger(self._port, tls=client_context(self._bridge_identity)) as bridge, agent:

            def has_outcome() -> bool:
                if not agent.alive or any(row > started_s for row in _list_rows(bridge)):
                    return True
                return any("damaged deployments" in report.problem for report in bridge.reports)

            # At the deadline the outcome has no new rows, which the test reports together with its other findings.
            with suppress(AssertionError):
                until(has_outcome)
                # The first report may precede the agent's findings, and the last one may get lost.
                earlier_reports = len(bridge.reports)
                until(lambda: len(bridge.reports) > earlier_reports or not agent.alive)
            has_exited = not agent.alive

        rows = _list_rows(bridge)
        paths = map(Path, (agent.run_dir / "reads").read_text().splitlines())
        return Outcome(
            has_exited=has_exited,
            exit_status=agent.wait(),
            old_rows=[row for row in rows if row <= started_s],
            new_rows=[row for row in rows if row > started_s],
            problems={report.problem for report in bridge.reports},
            log=agent.tail(),
            files_read={
                str(path.relative_to(self.folder))
                for path in paths
                if path.is_relative_to(self.folder) and not path.is_dir()
            },
        )


def _list_rows(bridge: Acknowledger) -> list[float]:
    rows = []
    for message in list(bridge.accepted):
        header, body = decode_header(message)
        rows += [row["value"] for row in decode_rows(batch_body(header, body), header.rows)]
    return rows


def _join_and_deploy(fleet: Fleet, card: UsedCard) -> None:
    (join_line,) = re.findall(r"--join (\S+)", fleet.services["up"].stderr_path.read_text())
    with card.create_agent("--join", join_line, "--device", DEVICE, "--drain-timeout-s", "30"):
        fleet.wait(lambda: "reach 1 device" in fleet.run("deployments", "list"), "the first report")
        fleet.write("meter.py", METER)
        fleet.write("call_counter.py", CALL_COUNTER)
        fleet.run("deploy", "meter.py", "--to", DEVICE, "--now")
        fleet.wait(lambda: fleet.get_states("meter") == {DEVICE: ("running", 1)}, "the deployment")


def _add_optional_files(card: UsedCard, port: int) -> None:
    """Write the files that only a cluster or a link that drops idle connections would leave."""
    (card.folder / "identity" / "standby-brokers.txt").write_text(f"localhost:{port}\n" * 2)
    keepalive = '{"probe_s": 240, "ping_s": 0, "remaining_h": 24, "next_hold_h": 48, "is_on_trial": false}'
    (card.folder / "spool" / "keepalive.json").write_text(keepalive)


def _collect_backlog(agent: Product) -> None:
    until(lambda: (agent.status() or {}).get("batches_accepted", 0) >= 8, what="a backlog")


@contextmanager
def used_card(directory: Path) -> Iterator[UsedCard]:
    with fleet_under_up(directory) as fleet:
        card = UsedCard(fleet)
        broker_identity = fleet.issue("service:mqtt")
        _join_and_deploy(fleet, card)
    _add_optional_files(card, fleet.mqtt_port)

    with card.create_agent() as agent:
        _collect_backlog(agent)
    card.save("stopped")
    with card.create_agent() as agent:
        _collect_backlog(agent)
        function_pids = [function["pid"] for function in agent.status()["functions"]]
        agent.kill()
    until(lambda: not any(map(_is_running, function_pids)), what="the function to end")
    card.save("killed")

    broker = EmbeddedMqtt(directory / "broker-run", "--identity", str(broker_identity))
    broker.port = fleet.mqtt_port
    with broker:
        yield card


def _is_running(pid: int) -> bool:
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False
