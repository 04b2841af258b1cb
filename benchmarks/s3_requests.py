"""Count the requests that a stack makes to an object store, by kind and by cause.

    python benchmarks/s3_requests.py [--rate 10] [--jobs keyed means] [--seconds 600] [--after 120]
    python benchmarks/s3_requests.py --rate 0 --jobs --no-alarms
    python benchmarks/s3_requests.py --separate

`edgewater up` runs with its lake in MinIO, behind a proxy that counts. One function produces `--rate` readings a
second. Of the jobs, `copied` is a step, `keyed` a step with `key=` that has a result for every row,
and `means` a stored query. An alarm rule watches one reading. With `--separate`, each job and the alarm service get a
process and a temporary folder of their own, so that they learn of each other's writes as on separate machines.
With `--workers`, further workers run in the same way, and share the rows and the maintenance.

The output has the requests per minute, and their price at Amazon's rates for us-east-1. The exit status is 1 if the
lake or the table of a step lacks rows.
"""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.quiet import FUNCTION
from benchmarks.support.measure import row
from edgewater.status.status_file import read_status
from tests.support.faults.fault_proxy import FaultProxy, Faults
from tests.support.services.minio_server import Minio, missing_minio
from tests.support.services.moto_server import environment
from tests.support.wait import until

LAKE = "s3://plant/lake"
USD_PER_THOUSAND = {"LIST": 0.005, "PUT": 0.005, "GET": 0.0004, "HEAD": 0.0004, "DELETE": 0.0}
CAUSES = {
    "/_delta_log": "Delta logs",
    "/transactions": "transaction log",
    "/held": "uncommitted rows",
    ".parquet": "data files",
}
ALARMS = """
[[alarms]]
name = "too hot"
reading = "sensor_0"
above = 80
to = "log"

[to.log]
file = "alarms.jsonl"
"""
LAG_MAX_S = 120
JOBS = {
    "copied": 'job.step(stream="readings", table="copied")(lambda rows: rows)',
    "keyed": 'job.step(stream="readings", table="keyed", key="device")(lambda row, state: {"value": row["value"]})',
    "means": 'job.sql("means", "SELECT device, time_bucket(INTERVAL 1 MINUTE, ts) AS start, avg(value) AS mean '
    'FROM readings GROUP BY ALL", stored=True)',
}


def classify(request: str) -> tuple[str, str]:
    """Return the cause and the kind of the request with this first line."""
    method, target, _ = request.split(" ")
    url = urlsplit(target)
    query = parse_qs(url.query)
    path = unquote(url.path)
    if "list-type" in query:
        method = "LIST"
        path = query.get("prefix", [""])[0]
    cause = next((cause for part, cause in CAUSES.items() if part in path), "vacuum and others")
    return cause, "PUT" if method == "POST" else method


@contextlib.contextmanager
def run_on_own_machine(folder: Path, name: str, endpoint: str, *arguments: str) -> Iterator[None]:
    """Run an `edgewater` command in `folder`, with a temporary folder of its own."""
    (temporary := folder / f"tmp-{name}").mkdir()
    variables = os.environ | environment(endpoint) | {"TMPDIR": str(temporary)}
    command = [sys.executable, "-m", "edgewater.cli.main", *arguments]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, env=variables) as process:
        try:
            yield
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(60)


@contextlib.contextmanager
def run_stack(folder: Path, endpoint: str, options: argparse.Namespace) -> Iterator[None]:
    """Start the stack that the options describe, and wait until it runs."""
    files = [f"{job}.py" for job in options.jobs]
    for job in options.jobs:
        (folder / f"{job}.py").write_text(f'from edgewater import Job\n\njob = Job("{job}")\n{JOBS[job]}\n')
    (folder / "boiler.py").write_text(FUNCTION.format(rate=options.rate))
    (folder / "alarms.toml").write_text(ALARMS)
    own_alarms = ALARMS if options.alarms and not options.separate else ""
    partitions = "[bridge]\npartitions = 4\n" if options.workers > 1 else ""
    (folder / "stack.toml").write_text(f'{partitions}[worker]\nlake = "{LAKE}"\n{own_alarms}')
    up = ["up", "boiler.py", *(() if options.separate else files), "--config", "stack.toml", "--dir", "data"]
    with contextlib.ExitStack() as running:
        running.enter_context(run_on_own_machine(folder, "up", endpoint, *up, "--mqtt-port", "0", "--http-port", "0"))
        run_dir = folder / "data" / "run"
        until(lambda: (read_status(run_dir, "up") or {}).get("state") == "running", 180, "the start")
        log = f"127.0.0.1:{(read_status(run_dir, 'log') or {})['port']}"
        for number in range(2, options.workers + 1):
            name = f"worker-{number}"
            worker = ["worker", "run", "--name", name, "--lake", LAKE, "--bootstrap-servers", log]
            running.enter_context(run_on_own_machine(folder, name, endpoint, *worker))
        if options.separate:
            for file in files:
                worker = ["worker", "run", "--job", file, "--lake", LAKE, "--bootstrap-servers", log]
                running.enter_context(run_on_own_machine(folder, file, endpoint, *worker, "--maintenance", "false"))
            if options.alarms:
                alarms = ["alarms", "run", "--config", "alarms.toml", "--dir", "data"]
                running.enter_context(run_on_own_machine(folder, "alarms", endpoint, *alarms))
        yield


def print_counts(requests: Sequence[str], minutes: float) -> None:
    counts = Counter(map(classify, requests))
    print(row("requests a minute", *USD_PER_THOUSAND, "all"))
    print("|---" * (len(USD_PER_THOUSAND) + 2) + "|")
    totals: Counter[str] = Counter()
    for cause in sorted({cause for cause, _ in counts}):
        by_kind = {kind: counts[cause, kind] for kind in USD_PER_THOUSAND}
        totals.update(by_kind)
        print(row(cause, *(f"{count / minutes:.1f}" for count in (*by_kind.values(), sum(by_kind.values())))))
    print(row("all", *(f"{totals[kind] / minutes:.1f}" for kind in USD_PER_THOUSAND), f"{len(requests) / minutes:.1f}"))
    usd = sum(count * USD_PER_THOUSAND[kind] / 1000 for kind, count in totals.items()) / minutes * 60 * 24 * 30
    print(f"USD {usd:.2f} in 30 days")


def has_all_rows(options: argparse.Namespace) -> bool:
    """Print the size of the tables that get a row for each reading, and return True if none lags far behind."""
    expected = options.rate * (options.after + options.seconds - LAG_MAX_S)
    snapshot = lake.open(LAKE).snapshot()
    tables = ["readings", *(job for job in options.jobs if job != "means")]
    rows = {table: snapshot.rows(table) if table in snapshot.tables else 0 for table in tables}
    print(f"rows: {rows}")
    return min(rows.values()) >= expected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=10, help="readings a second")
    parser.add_argument("--jobs", nargs="*", choices=list(JOBS), default=["keyed", "means"])
    parser.add_argument("--alarms", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--separate", action="store_true", help="run the jobs and alarms as on other machines")
    parser.add_argument("--workers", type=int, default=1, help="workers of the default job")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--after", type=float, default=120, help="seconds to wait before counting")
    parser.add_argument("--requests", type=Path, help="write the counted requests to this file")
    options = parser.parse_args()
    if missing := missing_minio():
        parser.error(missing)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder, Minio(Path(folder)) as store:
        store.make_bucket("plant")
        os.environ |= store.environment()
        with FaultProxy(store.port, Faults(0)) as proxy, run_stack(Path(folder), proxy.endpoint, options):
            time.sleep(options.after)
            first = len(proxy.requests)
            time.sleep(options.seconds)
            requests = proxy.requests[first:]
            is_complete = has_all_rows(options)
    print_counts(requests, options.seconds / 60)
    if options.requests:
        options.requests.write_text("\n".join(requests))
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
