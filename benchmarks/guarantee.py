"""Measure the cost of the delivery guarantee by comparing the pipeline with versions that lack parts of it.

    python benchmarks/guarantee.py [--runs 5] [--seconds 10] [--kind embedded]
    python benchmarks/guarantee.py --quick

One agent sends batches of 1000 readings at full speed over loopback. Syncs, end-to-end acknowledgements and lake
transactions are removed separately and together (see `support/without.py`), in alternating runs. The output shows the
median readings per second, CPU seconds per million readings, latency from measurement to commit at a steady rate, and
ratios to the full guarantee.

The exit status is 1 if a run with the full guarantee does not store each accepted row exactly once.
"""

from __future__ import annotations

import argparse
import math
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from deltalake import DeltaTable

from benchmarks.end_to_end import ROWS, UNBOUNDED_RATE, WARM_S, bulk_agent, check
from benchmarks.support.chain import KINDS, Chain, available, chain
from benchmarks.support.measure import Meter, median, row

WITHOUT = Path(__file__).parent / "support" / "without.py"
VARIANTS = {
    "with the guarantee": "",
    "without sync": "sync",
    "without watermark": "watermark",
    "without transaction": "transaction",
    "without all three": "sync,watermark,transaction",
}
POLL_S = 0.05


def in_table(running: Chain) -> int:
    """Readings that the Delta log of the readings table has; 0 before there is one."""
    folder = running.lake / "tables" / "readings"
    if not (folder / "_delta_log").exists():
        return 0
    return int(sum(DeltaTable(folder).get_add_actions(flatten=True)["num_records"].to_pylist()))


def wait_in_table(running: Chain, rows: int) -> int:
    """Wait until so many readings are there, a minute at most; how many are."""
    deadline = time.monotonic() + 60
    while (found := in_table(running)) < rows and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return found


def measured(kind: str, without: str, rate: int, seconds: float) -> dict[str, Any]:
    """One run at `rate` readings/s."""

    def launch(command: list[str]) -> list[str]:
        return [command[0], str(WITHOUT), without, *command[1:]] if without else command

    with (
        tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name,
        chain(kind, Path(name), launch=launch, worker_options=("--upkeep", "false")) as running,
    ):
        agent = bulk_agent(running, rate)
        wait_in_table(running, 1)
        time.sleep(min(WARM_S, seconds / 2))
        meter = Meter(running.pids())
        before = in_table(running)
        began_at = time.monotonic()
        time.sleep(seconds)
        # A transaction may take longer than a short run.
        rows = wait_in_table(running, before + 1) - before
        took_s = time.monotonic() - began_at
        costs = meter.stop()
        freshness = running.status("worker").get("freshness") or {}
        status = agent.terminate()
        problem = f"the agent ended with {status}" if status else ""
        if not rows and not problem:
            problem = f"without {without or 'anything taken out'} nothing landed while it was measured"
        if not without:
            problem = problem or check(running, int((agent.status() or {})["rows_accepted"]))
    return {
        "rate": rows / took_s,
        "cpu": sum(cost.cpu_s for cost in costs.values()) / max(rows, 1) * 1e6,
        "peak": sum(cost.peak_mb for cost in costs.values()),
        "p50": freshness.get("p50_s") or math.nan,
        "p99": freshness.get("p99_s") or math.nan,
        "problem": problem,
    }


def main() -> int:
    """Run, print, and say by the exit status whether the guarantee held."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--kind", choices=list(KINDS), default="embedded")
    parser.add_argument("--rate", type=int, default=UNBOUNDED_RATE, help="readings offered a second")
    parser.add_argument("--steady-rate", type=int, default=100_000, help="for the freshness")
    parser.add_argument("--quick", action="store_true", help="a second's worth, to see that it works")
    arguments = parser.parse_args()
    if missing := available(arguments.kind):
        print(f"missing is {missing}", file=sys.stderr)
        return 1
    if arguments.quick:
        arguments.runs = 1
        arguments.seconds = 1.0
        arguments.rate = 10_000
    titles = ["with the guarantee", "without all three"] if arguments.quick else list(VARIANTS)
    most: dict[str, list[dict[str, Any]]] = {title: [] for title in titles}
    steady: dict[str, list[dict[str, Any]]] = {title: [] for title in titles}
    for number in range(arguments.runs):
        for title in titles:
            most[title].append(measured(arguments.kind, VARIANTS[title], arguments.rate, arguments.seconds))
            print(f"run {number + 1}, {title}: {most[title][-1]['rate']:,.0f}/s", file=sys.stderr, flush=True)
        for title in () if arguments.quick else ("with the guarantee", "without all three"):
            steady[title].append(measured(arguments.kind, VARIANTS[title], arguments.steady_rate, arguments.seconds))
    base = median(run["rate"] for run in most["with the guarantee"])
    print(
        "\n"
        + row(
            f"{KINDS[arguments.kind]}, batches of {ROWS}",
            "readings/s",
            "the guarantee has of it",
            "CPU-s a million",
            "peak MB",
            "p50, s",
            "p99, s",
        )
    )
    print(row("---", *("---" for _ in range(6))))
    for title in titles:
        rate, cpu, peak = (median(run[what] for run in most[title]) for what in ("rate", "cpu", "peak"))
        fresh = [median(run[what] for run in steady[title]) if steady[title] else math.nan for what in ("p50", "p99")]
        print(row(title, rate, base / rate if rate else math.nan, cpu, peak, *fresh))
    problems = [run["problem"] for runs in (most, steady) for each in runs.values() for run in each if run["problem"]]
    right = "with the guarantee every row accepted landed, none twice, in each run"
    print("\n" + ("WRONG: " + "; ".join(problems) if problems else right))
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
