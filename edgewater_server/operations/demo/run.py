"""Run `edgewater demo`: send this machine's readings through a full stack, and verify that none is lost.

The demo starts a broker, a log, a bridge, a worker and an agent with the built-in `host` function, and shows their
progress. It then lets the agent drain its spool and waits until the lake has all rows. Finally it compares the lake
with the spool's ledger of accepted rows, and prints a query, a chart and suggestions for what to try next.

Guarantees: the exit status is 0 only if each accepted row is in the lake exactly once, with its values. No process is
left running.

Limits: measuring takes `seconds`, draining at most DRAIN_TIMEOUT_S and waiting for the lake at most COMMIT_TIMEOUT_S.
"""

import math
import shlex
import socket
import sys
import tempfile
import time
from pathlib import Path

import lake
from edgewater.errors import StopError
from edgewater.protocol.names import sanitize_device_name
from edgewater.status.agent import AgentStatus
from edgewater.status.decoding import load_status
from edgewater.status.jobs import WorkerStatus
from edgewater.system.operating_system import IS_MACOS
from edgewater.system.processes.stop_signals import accept_interrupt
from edgewater_server.stack.stack import Stack
from edgewater_server.stack_files.data_folder import ignore_data_in_git
from lake.output.terminal_plots import render_column_chart
from lake.stores.paths import IDENTITY

from .display import DemoDisplay, DemoProgress
from .next_steps import format_next_steps
from .verify import LedgerComparison, compare_with_ledgers

DRAIN_TIMEOUT_S = 15.0
COMMIT_TIMEOUT_S = 60.0
_EXIT_INTERRUPTED = 130
_NEXT_STEPS = {
    "demo --plant": "watch a simulated plant with a job, an alarm and a dashboard",
    "init": "start a project of your own, in an empty folder",
    "up": "run it, and open the console",
    'query "FROM wide LIMIT 5"': "in another terminal",
}
_QUERY = """\
SELECT name, count(*) AS readings, round(avg(value), 2) AS mean, round(max(value), 2) AS highest
FROM readings WHERE name IN ('cpu_percent', 'load_1m', 'memory_used_bytes', 'processes')
GROUP BY name ORDER BY name"""
_CPU_CHART = ("cpu_percent", "CPU of this machine while the demo ran, percent", " %")
_LOAD_CHART = ("load_1m", "Load of this machine while the demo ran", "")


class Demo:
    """One run of `edgewater demo`. If `seconds` is None, it measures until Ctrl-C."""

    def __init__(self, directory: Path | None, seconds: float | None) -> None:
        self.directory = (directory or Path(tempfile.mkdtemp(prefix="edgewater-demo-"))).absolute()
        self.seconds = seconds
        self.device = sanitize_device_name(socket.gethostname())
        self._display = DemoDisplay()
        self._stack = Stack(self.directory)
        self._earlier_rows = 0
        """The rows that earlier runs in this directory have put into the lake."""

    def run(self) -> int:
        """Run the demo and return its exit status."""
        print(f"Edgewater demo: readings of this machine ({self.device}), exactly once, in {self.directory}\n")
        try:
            with self._stack:
                return self._measure_and_verify()
        except KeyboardInterrupt:
            accept_interrupt()
            print("\nInterrupted; all processes of the demo have stopped.", file=sys.stderr)
            return _EXIT_INTERRUPTED

    def _measure_and_verify(self) -> int:
        started_at = time.monotonic()
        ignore_data_in_git(self.directory)
        self._earlier_rows = self._count_lake_rows()
        addresses = self._stack.start()
        agent = self._stack.start_agent(
            self.device, ["--ledger", "true", "--functions", "host"], drain_timeout_s=DRAIN_TIMEOUT_S
        )
        print(
            f"broker {addresses.mqtt_url}, log {addresses.bootstrap_servers}, bridge, worker and agent are up "
            f"after {time.monotonic() - started_at:.1f} s\n"
        )
        self._show_progress_until_done(agent)
        comparison = self._drain_and_compare(agent)
        self._display.show(self._read_progress(agent, "drained", comparison.landed_once), final=True)
        if not comparison.equal:
            return self._report_mismatch(comparison)
        print(
            f"\nThe spool accepted {comparison.accepted:,} rows; each of them is in the lake exactly once, "
            "with the same identity and value."
        )
        self._show_query()
        return 0

    def _show_progress_until_done(self, agent: str) -> None:
        deadline = math.inf if self.seconds is None else time.monotonic() + self.seconds
        try:
            while time.monotonic() < deadline:
                self._stack.supervisor.check()
                self._display.show(self._read_progress(agent, "measuring; Ctrl-C stops"))
                time.sleep(0.25)
        except KeyboardInterrupt:
            if self.seconds is not None:
                raise
            accept_interrupt()

    def _count_lake_rows(self) -> int:
        if not Path(self._stack.lake, IDENTITY).exists():
            return 0
        with lake.open(self._stack.lake, timezone="UTC") as opened:
            snapshot = opened.snapshot()
            return snapshot.rows("readings") if "readings" in snapshot.tables else 0

    def _read_progress(self, agent: str, note: str, verified_rows: int = 0) -> DemoProgress:
        run_dir = self._stack.supervisor.run_dir
        device = load_status(run_dir, agent, AgentStatus) or AgentStatus()
        worker = load_status(run_dir, "worker", WorkerStatus) or WorkerStatus()
        freshness = worker.freshness

        # Each service reports at its own pace, but a row that has reached a stage has passed those before it.
        landed = max(verified_rows, self._earlier_rows + worker.rows_landed)
        durable = max(landed, device.rows_durable)
        # The agent counts a row again when it resends it.
        accepted = max(durable, device.rows_accepted)
        sent = max(durable, min(accepted, self._earlier_rows + device.rows_sent))
        return DemoProgress(
            accepted=accepted,
            sent=sent,
            durable=durable,
            landed=landed,
            freshness_p50_s=freshness.get("p50_s"),
            freshness_p99_s=freshness.get("p99_s"),
            note=note,
        )

    def _drain_and_compare(self, agent: str) -> LedgerComparison:
        """Let the agent empty its spool, then compare the lake with the ledger until they match or time runs out."""
        self._display.show(self._read_progress(agent, "draining"))
        status = self._stack.supervisor.stop(agent)
        if status != 0:
            raise StopError(
                f"the agent exited with status {status} before its spool was empty; the end of its log:\n"
                f"{self._stack.supervisor.tail(agent)}"
            )
        spool = self._stack.agent_directory(self.device) / "spool.sqlite"
        deadline = time.monotonic() + COMMIT_TIMEOUT_S
        while True:
            self._stack.supervisor.check()
            comparison = compare_with_ledgers([spool], Path(self._stack.lake))
            if comparison.equal or comparison.doubled or comparison.foreign or time.monotonic() > deadline:
                return comparison
            time.sleep(0.25)

    def _report_mismatch(self, comparison: LedgerComparison) -> int:
        print(f"\nThe lake does not equal the ledger: {comparison}", file=sys.stderr)
        print(f"Logs of every process: {self._stack.supervisor.run_dir}", file=sys.stderr)
        return 1

    def _show_query(self) -> None:
        snapshot = lake.open(self._stack.lake, timezone="UTC").snapshot()
        query = f"edgewater query --dir {shlex.quote(str(self.directory))}"
        print(f'\n  {query} "{" ".join(_QUERY.split())}"\n')
        print(snapshot.query(_QUERY).render())

        reading, heading, unit = _LOAD_CHART if IS_MACOS else _CPU_CHART
        load = snapshot.query("SELECT value FROM readings WHERE name = ? ORDER BY ts", [reading]).arrow()
        print(f"\n{heading}:\n")
        print("\n".join(f"  {line}" for line in render_column_chart(load.column(0).to_pylist(), unit=unit)))
        print(f"\nThe lake is in {self._stack.lake}. Next:\n{format_next_steps(_NEXT_STEPS)}")
