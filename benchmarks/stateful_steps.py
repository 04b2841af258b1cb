"""Compare the rows per CPU second of `key=` steps with those of Bytewax, for several kinds of state.

    python benchmarks/stateful_steps.py [--peers PYTHON] [--runs 5] [--scale 1]
    python benchmarks/stateful_steps.py --release COMMIT
    python benchmarks/stateful_steps.py --quick

Both run the same function on the same rows. Edgewater reads them from a lake, and commits its results and checkpoints
to it. Bytewax has its input and output in memory, which favours it. It runs with and without its recovery store.

`--peers` names a Python interpreter that has Bytewax (see `jobs.py`). Without it, only Edgewater runs.
`--release` instead compares this code with an earlier release, in pairs of processes whose order alternates.
The exit status is 1 if a program misses rows or results.
"""

import argparse
import inspect
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import median, row
from edgewater import Job
from edgewater.system.processes.gc_tuning import tune_garbage_collector
from lake.commits import open_commits
from tests.support.data.keyed_steps import catch_up, start_steps

FIRST_US = 1_790_000_000_000_000
DEVICES = 1000
TIMEOUT_S = 600.0
MEASURE_CASES = """
import json, runpy, sys
import edge_agent, edgewater, edgewater_server, lake, stream_jobs  # Before the script puts the checkout first.

print(json.dumps(runpy.run_path(sys.argv[1])["measure_cases"](float(sys.argv[2]))))
"""
BYTEWAX = """
import copy, json, sys, tempfile, time
from datetime import datetime, timezone
import bytewax.operators as op
from bytewax.dataflow import Dataflow
from bytewax.recovery import RecoveryConfig, init_db_dir
from bytewax.testing import TestingSink, TestingSource, run_main

source, initial, columns = json.load(sys.stdin)
exec("from __future__ import annotations\\n" + source)
function = globals()[sys.argv[1]]
columns["ts"] = [datetime.fromtimestamp(us / 1e6, timezone.utc) for us in columns["ts"]]

def call(state, row):
    state = state or {name: copy.copy(value) for name, value in initial.items()}
    result = function(row, state)
    return state, [result] if result else ()

def measure(count, has_recovery):
    rows = (dict(zip(columns, values)) for values in zip(*(column[:count] for column in columns.values())))
    results = []
    flow = Dataflow("steps")
    keyed = op.key_on("key", op.input("in", flow, TestingSource(rows, 1000)), lambda row: row["device"] + row["name"])
    op.output("out", op.stateful_flat_map("step", keyed, call), TestingSink(results))
    with tempfile.TemporaryDirectory() as folder:
        init_db_dir(folder, 1)
        started_s = time.process_time()
        run_main(flow, recovery_config=RecoveryConfig(folder) if has_recovery else None)
        return time.process_time() - started_s, len(results)

measure(100, True)
print(json.dumps([measure(len(columns["ts"]), has_recovery) for has_recovery in (True, False)]))
"""


def keep_last(row: Any, state: Any) -> None:
    state["values"].append(row["value"])
    del state["values"][:-100]


def count_rows(_row: Any, state: Any) -> None:
    state["count"] += 1


def smooth(row: Any, state: Any) -> dict[str, float]:
    state["mean"] = 0.9 * state["mean"] + 0.1 * row["value"]
    return {"mean": state["mean"]}


def deduplicate(row: Any, state: Any) -> dict[str, float] | None:
    is_new = not state["is_seen"]
    state["is_seen"] = True
    return {"first": row["value"]} if is_new else None


class Case(NamedTuple):
    title: str
    function: Callable[[Any, Any], Any]
    state: dict[str, Any]
    rows: int
    keys: int
    spacing_us: int = 0
    """The time between the rows of two keys."""

    @property
    def results(self) -> int:
        if self.function is deduplicate:
            return self.keys
        return self.rows if self.function is smooth else 0


def list_cases(scale: float) -> list[Case]:
    many = round(30_000 * scale)
    events = round(100_000 * scale)
    return [
        Case("the last 100 values in the state", keep_last, {"values": []}, round(20_000 * scale), 20),
        Case("100 keys, a counter", count_rows, {"count": 0}, round(45_000 * scale), 100),
        Case("a result for each row", smooth, {"mean": 0.0}, round(45_000 * scale), 100),
        Case(f"{many:,} keys, one row each", count_rows, {"count": 0}, many, many),
        Case("de-duplication, a tenth repeated", deduplicate, {"is_seen": False}, events, events * 9 // 10, 10),
        Case("a new key and a result for each row", smooth, {"mean": 0.0}, events, events, 10),
        Case("1,000 keys, a result for each row", smooth, {"mean": 0.0}, events, 1000, 10),
    ]


def build_columns(case: Case) -> dict[str, list[Any]]:
    """Return the readings of a case. Each key has one a second."""
    numbers = range(case.rows)
    return {
        "ts": [FIRST_US + number // case.keys * 1_000_000 + number % case.keys * case.spacing_us for number in numbers],
        "device": [f"d{number % case.keys % DEVICES}" for number in numbers],
        "name": [f"r{number % case.keys // DEVICES}" for number in numbers],
        "value": [1.5 + number for number in numbers],
        "epoch": [1] * case.rows,
        "seq": [1] * case.rows,
    }


def measure_edgewater(case: Case) -> float:
    """Return the rows per CPU second, until the results and checkpoints are committed."""
    job = Job("steps")
    job.step(stream="readings", table="results", key=("device", "name"), state=case.state)(case.function)
    columns = build_columns(case)
    readings = pa.table(columns | {"ts": pa.array(columns["ts"], pa.timestamp("us", tz="UTC"))})
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, open_commits(folder, create=True) as lake:
        engine = start_steps(lake, job)
        # Neither program is charged for its start. Here, a row of another key makes the engine open DuckDB.
        earlier = pa.array([FIRST_US - 3_600_000_000], readings["ts"].type)
        lake.write({"readings": readings.slice(0, 1).set_column(0, "ts", earlier).set_column(2, "name", [["start"]])})
        catch_up(engine)
        earlier_results = engine.fields()["rows_landed"]
        lake.write({"readings": readings})
        started_s = time.process_time()
        catch_up(engine)
        engine.close()
        seconds = time.process_time() - started_s
        fields = engine.fields()
    if (fields["keys"] - 1, fields["rows_landed"] - earlier_results, fields["dead_letters"]) != (
        case.keys,
        case.results,
        0,
    ):
        sys.exit(f"WRONG: {case.title}: Edgewater reports {fields}")
    return case.rows / seconds


def measure_bytewax(python: Path, case: Case) -> list[float]:
    """Return the rows per CPU second with the recovery store, and without."""
    request = json.dumps([inspect.getsource(case.function), case.state, build_columns(case)])
    command = [str(python), "-c", BYTEWAX, case.function.__name__]
    done = subprocess.run(command, input=request, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=True)
    measurements = json.loads(done.stdout)
    if any(results != case.results for _, results in measurements):
        sys.exit(f"WRONG: {case.title}: Bytewax reports {measurements}")
    return [case.rows / seconds for seconds, _ in measurements]


def warm_up() -> None:
    measure_edgewater(list_cases(0.01)[2])  # This loads the libraries.
    tune_garbage_collector()  # As a worker does.


def measure_cases(scale: float) -> list[float]:
    warm_up()
    return [measure_edgewater(case) for case in list_cases(scale)]


def measure_source(source: Path, scale: float) -> list[float]:
    """Return the rows per CPU second of each case, with the packages in `source`."""
    command = [sys.executable, "-P", "-c", MEASURE_CASES, __file__, str(scale)]
    output = subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(source)}, timeout=TIMEOUT_S)
    return json.loads(output)


def compare_with_release(release: str, runs: int, scale: float) -> None:
    # The release runs this script too, and lacks the server's modules that this import needs.
    from tests.support.services.released_wheels import unpacked_release

    sources = [Path(__file__).resolve().parents[1], unpacked_release(release)]
    rates: dict[Path, list[list[float]]] = {source: [] for source in sources}
    for run in range(runs):
        for source in reversed(sources) if run % 2 else sources:
            rates[source].append(measure_source(source, scale))

    print(row("rows per CPU second", "this code", release, "ratio", "lowest", "highest"), row(*["---"] * 6), sep="\n")
    for number, case in enumerate(list_cases(scale)):
        current, released = ([run[number] for run in rates[source]] for source in sources)
        ratios = [ours / theirs for ours, theirs in zip(current, released, strict=True)]
        print(row(case.title, median(current), median(released), median(ratios), min(ratios), max(ratios)))


def compare_with_bytewax(python: Path | None, runs: int, scale: float) -> None:
    warm_up()
    print(row("rows per CPU second", "Edgewater", "Bytewax", "ratio", "Bytewax without recovery", "ratio"))
    print(row(*["---"] * 6))
    for case in list_cases(scale):
        rates = []
        for _ in range(runs):
            peer = measure_bytewax(python, case) if python else [None, None]
            rates.append([measure_edgewater(case), *peer])
        ours, durable, volatile = map(median, zip(*rates, strict=True))
        print(row(case.title, ours, durable, ours / durable, volatile, ours / volatile), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=Path, help="a Python that has Bytewax")
    parser.add_argument("--release", metavar="COMMIT", help="compare with this release instead")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of rows")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.runs = 1
        arguments.scale = 0.01

    if arguments.release:
        compare_with_release(arguments.release, arguments.runs, arguments.scale)
    else:
        compare_with_bytewax(arguments.peers, arguments.runs, arguments.scale)
    print("\neach key and each result is there")


if __name__ == "__main__":
    main()
