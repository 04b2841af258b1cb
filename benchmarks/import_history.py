"""Measure `edgewater import` of the same readings as line protocol, annotated CSV, a recording, a query and a table.

    python benchmarks/import_history.py --readings 200000 [--release COMMIT]
    python benchmarks/import_history.py --quick

The results are the CPU seconds and the peak memory of the importing process. The peer is the library that parses line
protocol, in a loop that does nothing else. An earlier release imports the same recording for other devices. The exit
status is 1 if a reading is missing or stored twice.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

from line_protocol_parser import parse_line

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import row
from tests.support.processes import edgewater
from tests.support.services.released_wheels import LATEST_RELEASE, unpacked_release
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

ROOT = Path(__file__).resolve().parents[1]
TIMEOUT_S = 600
MAPPINGS = """
[[mappings]]
name = "influx"
topic = "telegraf"
format = "influx"
device = "{field:tags.host}"

[[mappings]]
name = "json"
topic = "plant/+"
device = "{1}"
time = "at"
"""
HOSTS = 5
FIELDS = 20
FILES = {
    "lp": ("", "mem,host=lp{host} f{field}={value} {second}000000000\n"),
    "flux": (",result,table,_time,_value,_field,_measurement,host\n", ",,0,{time},{value},f{field},mem,flux{host}\n"),
    "txt": ("", 'plant/txt{host} {{"at": {second}, "f{field}": {value}}}\n'),
    "log": ("", 'plant/log{host} {{"at": {second}, "f{field}": {value}}}\n'),
    "sql": ("device,ts,name,value\n", "sql{host},{time},f{field},{value}\n"),
    "csv": ("device,ts,name,value\n", "csv{host},{time},f{field},{value}\n"),
}
"""The header and the line of each file. Like InfluxDB's exports, the files have one series after the other."""


def write_file(path: Path, readings: int) -> None:
    header, line = FILES[path.suffix[1:]]
    seconds = range(1_767_225_600, 1_767_225_600 + readings // (HOSTS * FIELDS))
    times = {second: f"{datetime.fromtimestamp(second, UTC):%FT%TZ}" for second in seconds}
    with path.open("w") as file:
        file.write(header)
        for series in range(HOSTS * FIELDS):
            host, field = divmod(series, FIELDS)
            for second, at in times.items():
                file.write(line.format(host=host, field=field, value=second % 977 + 0.5, second=second, time=at))


def measure_parser(path: Path) -> float:
    started_s = time.process_time()
    with path.open() as lines:
        for line in lines:
            parse_line(line)
    return time.process_time() - started_s


def measure_command(source: Path, *words: str | Path) -> tuple[float, float]:
    """Run a command with the packages in `source`, and return its CPU seconds and its peak memory in MB."""
    command = edgewater(*words, "--timeout-s", str(TIMEOUT_S))
    environment = {**os.environ, "PYTHONPATH": str(source), "PYTHONSAFEPATH": "1"}
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=environment) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"edgewater {words[0]} failed")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1e3


def count_readings(stack: RunningStack) -> int:
    """Query in another process, because a child's peak memory starts at that of its parent."""
    command = edgewater("query", "SELECT count(*) FROM readings", "--format", "csv", "--dir", stack.directory)
    return int(subprocess.check_output(command).split()[-1])


def measure_imports(stack: RunningStack, folder: Path, readings: int, release: str) -> bool:
    """Print the cost of each case, and return True if the lake has the right number of readings."""
    config = folder / "mappings.toml"
    config.write_text(MAPPINGS)
    paths = {suffix: folder / f"history.{suffix}" for suffix in FILES}
    for path in paths.values():
        write_file(path, readings)
    earlier_case = f"recorded JSON, {release}"
    cases: dict[str, tuple[str | Path, ...]] = {
        "line protocol": (paths["lp"], "--mapping", "influx", "--config", config),
        "annotated CSV": (paths["flux"], "--mapping", "influx", "--config", config),
        "recorded JSON": (paths["txt"], "--mapping", "json", "--config", config),
        earlier_case: (paths["log"], "--mapping", "json", "--config", config),
        "--sql over CSV": ("--sql", f"FROM read_csv('{paths['sql']}')"),
        "that CSV as a table": (paths["csv"], "--device-column", "device", "--name-column", "name"),
    }
    parser_s = measure_parser(paths["lp"])
    print(f"the parser alone: {parser_s:.2f} CPU-s\n| import | CPU-s | peak MB | times the parser |\n|---|---|---|---|")
    costs_s = {}
    for case, words in cases.items():
        source = unpacked_release(release) if case == earlier_case else ROOT
        cpu_s, peak_mb = measure_command(source, "import", *words, "--dir", stack.directory)
        costs_s[case] = cpu_s
        print(row(case, cpu_s, peak_mb, cpu_s / max(parser_s, 1e-6)), flush=True)
    print(f"recorded JSON takes {costs_s['recorded JSON'] / costs_s[earlier_case]:.2f} of the CPU time of {release}")

    expected = len(cases) * (readings - readings % (HOSTS * FIELDS))
    until(lambda: count_readings(stack) >= expected, TIMEOUT_S, f"{expected} readings", poll_s=2)
    return count_readings(stack) == expected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--readings", type=int, default=2_000_000)
    parser.add_argument("--release", default=LATEST_RELEASE, help="the commit with which the recording is compared")
    parser.add_argument("--quick", action="store_true", help="a thousand readings")
    arguments = parser.parse_args()
    readings = 1000 if arguments.quick else arguments.readings
    with tempfile.TemporaryDirectory() as folder:
        stack = RunningStack(Path(folder) / "data", "--mqtt-port", "0")
        try:
            is_right = measure_imports(stack.start(), Path(folder), readings, arguments.release)
        finally:
            stack.product.terminate()  # After a kill, its services would still write while the folder is deleted.
    print("right: each reading is stored once" if is_right else "WRONG: readings are stored twice")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
