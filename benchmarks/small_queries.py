"""Compare the time of small queries over the network with that of an earlier release.

    python benchmarks/small_queries.py [--release COMMIT] [--runs 200] [--quick]

Both consoles run at once and get each query in turn, so that the machine's load affects them alike. "Repeated" is the
same text every time, and "new" has another constant each time. The exit status is 1 if their results differ.
"""

import argparse
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

import psycopg
import requests

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.remote_lake import fill_lake
from benchmarks.support.measure import median, row
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater.system.processes.own_command import edgewater_command
from edgewater_server.console.users import set_password
from tests.support.services.postgres_port import PostgresPort
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release

ROOT = Path(__file__).resolve().parents[1]
AGGREGATE = "SELECT device, count(*), max(value) FROM readings WHERE value < {} GROUP BY ALL ORDER BY ALL"
QUERIES = {"`SELECT 1`": "SELECT 1", "an aggregate, repeated": AGGREGATE.format(1), "an aggregate, new": AGGREGATE}

Client = Callable[[str], object]


def start_console(source: Path, resources: ExitStack) -> dict[str, Client]:
    """Serve a new lake with the packages in `source`, and return a client for each interface."""
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    fill_lake(directory, 10_000)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = PostgresPort(probe.getsockname()[1], directory / "console" / "authorities.pem")
    set_password(directory, port.user, port.password, "look")

    command = edgewater_command("console", "--dir", directory, "--port", "0", "--postgres-port", str(port.port))
    environment = {**os.environ, **get_allocator_variables(), "PYTHONPATH": str(source)}
    console = resources.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment))
    resources.callback(console.terminate)
    assert console.stdout is not None
    url = next(word for word in console.stdout.readline().split() if word.startswith("http://"))

    page = resources.enter_context(requests.Session())
    page.trust_env = False
    page.post(f"{url}/api/session", json={"name": port.user, "password": port.password}).raise_for_status()
    remote = resources.enter_context(lake.open(url, user=port.user, password=port.password))
    postgres = resources.enter_context(psycopg.connect(port.uri, autocommit=True))
    return {
        "SQL page": lambda sql: page.post(f"{url}/api/ask", json={"sql": sql}).json()["rows"],
        "remote lake": lambda sql: remote.query(sql).dicts(),
        "PostgreSQL": lambda sql: postgres.execute(sql).fetchall(),
    }


def compare(label: str, clients: Sequence[Client], template: str, runs: int) -> None:
    """Print the median times of both clients, and their ratio."""
    times_ms: list[list[float]] = [[], []]
    for _ in range(runs):
        sql = template.format(time.monotonic_ns())
        results = []
        for client, samples_ms in zip(clients, times_ms, strict=True):
            started_s = time.perf_counter()
            results.append(client(sql))
            samples_ms.append((time.perf_counter() - started_s) * 1000)
        if results[0] != results[1]:
            sys.exit(f"the results of {sql} differ: {results}")

    current_ms, released_ms = map(median, times_ms)
    print(row(label, f"{current_ms:.1f}", f"{released_ms:.1f}", f"{current_ms / released_ms:.2f}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which this code is compared")
    parser.add_argument("--runs", type=int, default=200)
    parser.add_argument("--quick", action="store_true", help="a few queries, to see that it works")
    arguments = parser.parse_args()
    runs = 3 if arguments.quick else arguments.runs

    with ExitStack() as resources:
        consoles = [start_console(source, resources) for source in (ROOT, unpacked_release(arguments.release))]
        print(row("", "this code, ms", f"{arguments.release}, ms", "ratio"))
        print(row(*["---"] * 4))
        compare("the first query", [console["SQL page"] for console in consoles], "SELECT 1", 1)

        for interface in consoles[0]:
            for name, template in QUERIES.items():
                compare(f"{interface}: {name}", [console[interface] for console in consoles], template, runs)
    print("each result equals the release's")


if __name__ == "__main__":
    main()
