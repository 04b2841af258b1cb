"""Compare the console's PostgreSQL port with a real PostgreSQL that has the same readings.

    python benchmarks/postgres_port.py [--readings 1000000] [--runs 5] [--dialect duckdb]
    python benchmarks/postgres_port.py --quick

PostgreSQL has its default settings and an index on device and time. It is reached over a Unix socket without TLS, and
the console over loopback with TLS. Each query runs on one and then on the other, on open connections, and its time
includes the client's decoding. The first run is not counted.

The exit status is 1 if the answers differ. The run needs PostgreSQL (apt-get install postgresql).
"""

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
from adbc_driver_postgresql import dbapi

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import lake
from benchmarks.support.fleet import INTERVAL_S, START_S, Fleet, make_fleet
from benchmarks.support.measure import group_usage, median, row
from edgewater_server.console.users import set_password
from tests.support.ports import free_port
from tests.support.services.postgres import Postgres
from tests.support.services.postgres_port import PostgresPort

DEVICES = 100
ALL_ROWS = "SELECT ts, device, name, value FROM readings"


def list_cases(fleet: Fleet) -> list[tuple[str, str, str]]:
    """Return the description, the client and the SQL of each case."""
    since = datetime.fromtimestamp(START_S + fleet.each * INTERVAL_S - 3600, UTC)
    hour = f"{ALL_ROWS} WHERE device = '{fleet.name(fleet.devices // 2)}' AND ts >= '{since}'"
    hourly = "SELECT date_trunc('hour', ts), device, count(*), max(value) FROM readings GROUP BY 1, 2"
    start = f"TO_TIMESTAMP('{since:%Y-%m-%d %H:%M:%S}', 'YYYY-MM-DD HH24:MI:SS')"
    grain = "DATE_TRUNC('hour', ts) + INTERVAL '15 minutes' * FLOOR(EXTRACT(MINUTE FROM ts) / 15)"
    chart = f"SELECT {grain}, device, max(value) FROM public.readings WHERE ts >= {start} GROUP BY 1, 2"  # noqa: S608
    return [
        ("SELECT 1", "psycopg", "SELECT 1"),
        ("one device's hour", "psycopg", hour),
        ("Superset's chart of the last hour", "psycopg", chart),
        ("hourly maximum of each device", "psycopg", hourly),
        ("a formula over all rows", "psycopg", "SELECT max(sqrt(abs(value)) + ln(1 + value ^ 2)) FROM readings"),
        ("all rows as text, psycopg", "psycopg", ALL_ROWS),
        ("all rows in binary, psycopg", "psycopg binary", ALL_ROWS),
        ("all rows as Arrow, ADBC", "ADBC", ALL_ROWS),
    ]


@contextmanager
def start_console(directory: Path, dialect: str) -> Iterator[tuple[str, int]]:
    """Run the console with its PostgreSQL port, and provide the port's URI and the process id."""
    port = PostgresPort(free_port(), directory / "console" / "authorities.pem")
    set_password(directory, port.user, port.password, "look")
    command = [sys.executable, "-m", "edgewater.cli.main", "console", "--dir", str(directory), "--port", "0"]
    command += ["--postgres-port", str(port.port), "--postgres-dialect", dialect]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            server.stdout.readline()
            yield port.uri, server.pid
        finally:
            server.terminate()


def load_postgres(uri: str, directory: Path) -> None:
    """Copy the lake's readings into PostgreSQL."""
    with lake.open(directory / "lake") as here:
        readings = here.query(ALL_ROWS).arrow()
    with dbapi.connect(uri, autocommit=True) as connection, connection.cursor() as cursor:
        cursor.adbc_ingest("readings", readings)
    with psycopg.connect(uri, autocommit=True) as connection:
        connection.execute("CREATE INDEX ON readings (device, ts)")
        connection.execute("VACUUM ANALYZE readings")


def connect_clients(uri: str, stack: ExitStack) -> dict[str, Callable[[str], Any]]:
    """Return for each client a function that fetches a whole result."""
    connection = stack.enter_context(psycopg.connect(uri, autocommit=True))
    connection.execute("SET TIME ZONE 'UTC'")
    cursor = stack.enter_context(stack.enter_context(dbapi.connect(uri, autocommit=True)).cursor())

    def fetch_arrow(sql: str) -> Any:
        cursor.execute(sql)
        return cursor.fetch_arrow_table()

    return {
        "psycopg": lambda sql: connection.execute(sql).fetchall(),
        "psycopg binary": lambda sql: connection.execute(sql, binary=True).fetchall(),
        "ADBC": fetch_arrow,
    }


def time_ms(fetch: Callable[[str], Any], sql: str) -> float:
    """Return how long it takes to fetch the result."""
    start_s = time.perf_counter()
    fetch(sql)
    return (time.perf_counter() - start_s) * 1000


def sort_rows(result: Any) -> Any:
    """Return a list of rows or an Arrow table in a form that can be compared."""
    if isinstance(result, list):
        return sorted(result)
    return result.sort_by([(name, "ascending") for name in result.column_names]).columns


def compare(directory: Path, fleet: Fleet, runs: int, dialect: str) -> bool:
    """Print the table, and return whether both servers gave the same answers."""
    is_right = True
    with Postgres() as postgres, start_console(directory, dialect) as (uri, pid), ExitStack() as stack:
        load_postgres(postgres.url, directory)
        ours = connect_clients(uri, stack)
        theirs = connect_clients(postgres.url, stack)
        print(row(f"{fleet.readings:,} readings", "Edgewater, ms", "PostgreSQL, ms", "ratio", "the console's CPU, ms"))
        print(row(*["---"] * 5))
        for name, client, sql in list_cases(fleet):
            answer = ours[client](sql)
            if not len(answer) or sort_rows(answer) != sort_rows(theirs[client](sql)):
                print(f"WRONG: {name}")
                is_right = False
            del answer
            cpu_s = group_usage(pid).cpu_s
            pairs = [(time_ms(ours[client], sql), time_ms(theirs[client], sql)) for _ in range(runs)]
            cpu_ms = (group_usage(pid).cpu_s - cpu_s) * 1000 / runs
            print(row(name, *map(median, zip(*pairs, strict=True)), median(a / b for a, b in pairs), cpu_ms))
        print(f"\nThe console and its query processes used at most {group_usage(pid).peak_mb:.0f} MB.")
    return is_right


def main() -> int:
    """Build the lake, compare, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--readings", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--dialect", choices=("postgresql", "duckdb"), default="postgresql")
    parser.add_argument("--quick", action="store_true", help="a few seconds' worth")
    arguments = parser.parse_args()
    fleet = Fleet(10, 360, 0) if arguments.quick else Fleet(DEVICES, max(1, arguments.readings // DEVICES), 0)
    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder:
        make_fleet(Path(folder, "lake"), fleet)
        if not compare(Path(folder), fleet, 1 if arguments.quick else arguments.runs, arguments.dialect):
            return 1
    print("both servers gave the same answers")
    return 0


if __name__ == "__main__":
    sys.exit(main())
