"""Score the history of `wide` with an IsolationForest: as a stored step, as `jobs rerun`, and in a plain script.

    python benchmarks/stored_steps.py [--rows 1000000 10000000] [--runs 1]
    python benchmarks/stored_steps.py --quick

The script queries the lake, predicts and writes Parquet, for the first size only. The backfill runs the engine and the
step in one process. The rerun has another model, so it replaces every result. Each is a new process, with its imports.

The exit status is 1 if a table has other scores than the model gives.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import pyarrow as pa
from sklearn.ensemble import IsolationForest

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import edgewater
from benchmarks.support.measure import median, row
from lake.commits import open_commits

FIRST_US = 1_750_000_000_000_000
DEVICES = 100
FEATURES = ["flow", "power", "pressure", "temperature"]
FILE_ROWS = 250_000
TIMEOUT_S = 3600.0

MODEL = """
import pandas as pd
from sklearn.ensemble import IsolationForest

MODEL = IsolationForest(random_state=0).fit(pd.read_parquet("samples.parquet"))
"""
JOB = """
from edgewater import Job

job = Job("scores")

@job.step(stream="wide", table="scores", stored=True)
def score(rows):
    frame = rows.to_pandas()
    return frame[["ts", "device"]].assign(score=MODEL.decision_function(frame[MODEL.feature_names_in_]))
"""
SCRIPT = """
import edgewater

with edgewater.open("data") as lake:
    frame = lake.query("FROM wide").df()
frame[["ts", "device"]].assign(score=MODEL.decision_function(frame[MODEL.feature_names_in_])).to_parquet("out.parquet")
"""
BACKFILL = """
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.jobs.loader import load_job

job = load_job("scores.py")
with open_commits("data") as lake:
    register_job(lake, job)
    engine = StepEngine(lake, SystemClock(), LocalRunner(job))
    while engine.step():
        pass
    engine.close()
"""
RERUN = """
from edgewater.cli.main import main

assert main(["jobs", "rerun", "scores.py", "--dir", "data"]) == 0
"""
REPORT = """
import re, time

peak_kib = re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1]
print([time.process_time(), int(peak_kib) * 1024 / 1e6])
"""


class Cost(NamedTuple):
    cpu_s: float
    peak_mb: float
    wall_s: float


def write_history(folder: Path, rows: int) -> None:
    """Write `rows` rows of `wide`. Each device has one every ten seconds."""
    generator = np.random.default_rng(0)
    devices = pa.array([f"pump-{number}" for number in range(DEVICES)])
    with open_commits(folder / "data", create=True) as lake:
        for start in range(0, rows, FILE_ROWS):
            readings = np.arange(start * len(FEATURES), min(start + FILE_ROWS, rows) * len(FEATURES))
            numbers, features = np.divmod(readings, len(FEATURES))
            ticks = numbers // DEVICES
            columns = {
                "ts": pa.array(FIRST_US + ticks * 10_000_000, pa.timestamp("us", tz="UTC")),
                "device": devices.take(numbers % DEVICES),
                "name": pa.array(FEATURES).take(features),
                "value": generator.normal(size=len(readings)).round(2),
                "epoch": np.ones_like(ticks),
                "seq": ticks + 1,
                "row": features.astype("int32"),
            }
            lake.write({"readings": pa.table(columns)})


def fit_model(folder: Path, seed: int) -> IsolationForest:
    """Return a new model, and save the samples from which the measured programs fit the same one."""
    samples = pd.DataFrame(np.random.default_rng(seed).normal(size=(1000, len(FEATURES))), columns=FEATURES)
    samples.to_parquet(folder / "samples.parquet")
    return IsolationForest(random_state=0).fit(samples)


def measure(folder: Path, program: str) -> Cost:
    started_s = time.monotonic()
    command = [sys.executable, "-P", "-c", program + REPORT]
    done = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=True)
    cpu_s, peak_mb = json.loads(done.stdout.splitlines()[-1])
    return Cost(cpu_s, peak_mb, time.monotonic() - started_s)


def check_scores(folder: Path, model: IsolationForest, rows: int) -> None:
    """Count all results, and compare those of one device with the model's."""
    with edgewater.open(folder / "data") as lake:
        count = lake.query("SELECT count(*) AS n FROM scores").dicts()[0]["n"]
        inputs = lake.query("FROM wide WHERE device = 'pump-7' ORDER BY ts").df()
        scores = lake.query("FROM scores WHERE device = 'pump-7' ORDER BY ts").df()["score"]
    if count != rows or not np.allclose(scores, model.decision_function(inputs[FEATURES])):
        sys.exit(f"WRONG: {count:,} results for {rows:,} rows, or other scores than the model's")


def measure_all(rows: int, *, has_script: bool) -> dict[str, Cost]:
    costs = {}
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as name:
        folder = Path(name)
        write_history(folder, rows)
        (folder / "scores.py").write_text(MODEL + JOB)

        model = fit_model(folder, seed=1)
        if has_script:
            costs["plain script"] = measure(folder, MODEL + SCRIPT)
        costs["backfill"] = measure(folder, BACKFILL)
        check_scores(folder, model, rows)

        model = fit_model(folder, seed=2)
        costs["`jobs rerun`"] = measure(folder, RERUN)
        check_scores(folder, model, rows)
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, nargs="+", default=[1_000_000, 10_000_000], help="rows of wide")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    arguments = parser.parse_args()
    sizes = [2000] if arguments.quick else arguments.rows

    print(row("", "rows", "CPU s", "CPU a row, to the script", "peak MB", "to the first size", "wall s"))
    print(row(*["---"] * 7))
    first: dict[str, Cost] = {}
    for rows in sizes:
        runs = [measure_all(rows, has_script=not first) for _ in range(arguments.runs)]
        for title in runs[0]:
            cost = Cost(*map(median, zip(*(run[title] for run in runs), strict=True)))
            first.setdefault(title, cost)
            cpu_ratio = cost.cpu_s / rows / (first["plain script"].cpu_s / sizes[0])
            memory_ratio = cost.peak_mb / first[title].peak_mb
            print(row(title, rows, cost.cpu_s, cpu_ratio, cost.peak_mb, memory_ratio, cost.wall_s), flush=True)
    print("\neach row has its score")


if __name__ == "__main__":
    main()
