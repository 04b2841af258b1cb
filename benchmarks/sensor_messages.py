"""Measure sensors' JSON messages under `edgewater up`, where the broker has a journal and the mapping an outbox.

    python benchmarks/sensor_messages.py [--release 1c86a67c] [--without-syncs] [--messages 50000] [--rounds 8]
    python benchmarks/sensor_messages.py --sensors number thermostat tasmota

A message of `number` has one reading, that of a `thermostat` five numbers and two texts, and that of `tasmota` nine
numbers and a text in a nested object.

One client publishes for a hundred devices with QoS 1. The rate counts until the log has all rows, and the CPU time
until the lake has them. The sites take turns, and each ratio compares two turns of one round.

The exit status is 1 unless each lake has each row exactly once, with its device, time, name and value.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import pyarrow as pa

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.bursts import TIMEOUT_S, Message, publish
from benchmarks.support.footprint import read_cpu_s
from benchmarks.support.sensors import SENSORS, Sensor
from benchmarks.support.site_project import Project
from benchmarks.support.stored_rows import count_landed, has_same_rows, read_lake_rows
from benchmarks.typical_site import THIS_CODE, UNSYNCED, print_table
from edgewater.status.status_file import read_status
from tests.support.processes import ROOT
from tests.support.services.released_wheels import unpacked_release
from tests.support.wait import until

DEVICES = 100
IN_FLIGHT = 500
WARM_UP_MESSAGES = 1000
POLL_S = 0.02
COLUMNS = ("messages/s", "broker, CPU us", "mapping, CPU us", "all services, CPU us")


class Site:
    """A running project with a mapping for each sensor. `name` is THIS_CODE, UNSYNCED or a release's commit."""

    def __init__(self, name: str, sensors: Sequence[Sensor], cleanup: contextlib.ExitStack) -> None:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
        mappings = "".join(sensor.mapping for sensor in sensors)
        (folder / "edgewater.toml").write_text(f"[project]\n{mappings}")
        source = ROOT if name in (THIS_CODE, UNSYNCED) else unpacked_release(name)
        self._project = Project(folder, sys.executable, source, skips_syncs=name == UNSYNCED)
        self.lake = self._project.data / "lake"
        self._sent_rows = 0

        cleanup.enter_context(self._project.up())

    def _read_number(self, service: str, field: str) -> int:
        return (read_status(self._project.data / "run", service) or {}).get(field, 0)

    def measure(self, messages: Sequence[Message], rows: int) -> tuple[float, ...]:
        """Publish messages that have `rows` rows in all, and return the values of COLUMNS."""
        self._sent_rows += rows
        names = self._project.name_processes()
        before_s = {pid: read_cpu_s(pid) for pid in names}

        began_s = time.monotonic()
        publish(self._read_number("mqtt", "port"), messages, IN_FLIGHT)
        while self._read_number("mapping", "durable_rows") < self._sent_rows:  # The pauses of `until` would grow.
            assert time.monotonic() < began_s + TIMEOUT_S, "the log does not have all rows"
            time.sleep(POLL_S)
        rate = len(messages) / (time.monotonic() - began_s)

        until(lambda: count_landed(self.lake) >= self._sent_rows, TIMEOUT_S, "the rows in the lake")
        cpu_us = {name: (read_cpu_s(pid) - before_s[pid]) / len(messages) * 1e6 for pid, name in names.items()}
        return rate, cpu_us["mqtt"], cpu_us["mapping"], sum(cpu_us.values())


def measure_sensor(sensor: Sensor, sites: dict[str, Site], messages: int, rounds: int) -> pa.Table:
    """Let the sites take turns with one sensor's messages, and print the results. Return the rows that were sent."""
    warm_up = list(sensor.encode_messages(range(WARM_UP_MESSAGES), DEVICES))
    for site in sites.values():
        site.measure(warm_up, len(warm_up) * len(sensor.fields))

    names = list(sites)
    turns: dict[str, list[tuple[float, ...]]] = {name: [] for name in names}
    end = WARM_UP_MESSAGES + rounds * messages
    for first in range(WARM_UP_MESSAGES, end, messages):
        burst = list(sensor.encode_messages(range(first, first + messages), DEVICES))
        for name in names:
            turns[name].append(sites[name].measure(burst, messages * len(sensor.fields)))
        names.reverse()

    print_results(sensor.name, turns)
    return sensor.build_expected_rows(range(end), DEVICES)


def print_results(title: str, turns: dict[str, list[tuple[float, ...]]]) -> None:
    """Print each site's medians, and this code's ratios to the other sites."""
    rows = {name: tuple(map(statistics.median, zip(*figures, strict=True))) for name, figures in turns.items()}
    for name, figures in turns.items():
        if name == THIS_CODE:
            continue

        ratios = []
        for ours, theirs in zip(turns[THIS_CODE], figures, strict=True):
            ratios.append([our / their for our, their in zip(ours, theirs, strict=True)])
        for summarize in (statistics.median, min, max):
            rows[f"ratio to {name}, {summarize.__name__}"] = tuple(map(summarize, zip(*ratios, strict=True)))
    print_table(title, COLUMNS, rows)


def main() -> None:
    """Start the sites, and let them take turns."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sensors", nargs="+", choices=list(SENSORS), default=["number"])
    parser.add_argument("--release", help="the commit that runs beside this code")
    parser.add_argument("--without-syncs", action="store_true", help="also run this code with sync_before_ack = false")
    parser.add_argument("--messages", type=int, default=50_000, help="the number of messages in a turn")
    parser.add_argument("--rounds", type=int, default=8, help="the number of turns of each site")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")
    if parser.parse_args().quick:
        parser.set_defaults(sensors=list(SENSORS), messages=500, rounds=1)
    arguments = parser.parse_args()

    names = [THIS_CODE]
    if arguments.release:
        names.append(arguments.release)
    if arguments.without_syncs:
        names.append(UNSYNCED)

    sensors = [sensor for name, sensor in SENSORS.items() if name in arguments.sensors]
    with contextlib.ExitStack() as cleanup:
        sites = {name: Site(name, sensors, cleanup) for name in names}
        sent_rows = [measure_sensor(sensor, sites, arguments.messages, arguments.rounds) for sensor in sensors]

        for name, site in sites.items():
            if not has_same_rows(read_lake_rows(site.lake), pa.concat_tables(sent_rows)):
                raise SystemExit(f"WRONG: the lake of {name} does not have each row once")
    print("\neach value is in the lake once")


if __name__ == "__main__":
    main()
