"""Let the typical site live through a month, and measure its log and its next start against a new site's.

    python benchmarks/lived_site.py [--release COMMIT] [--starts 3]
    python benchmarks/lived_site.py --quick

A real `up` runs on a stepped clock, which needs Linux and a C compiler. A hundred sensors publish before each step. The
steps take three days, and four hours in the last three. Steps age the site but do not fill it, so the log's size is
computed: the highest age of its oldest record on the last day, times the typical site's rate, times the bytes that a
message took in ten seconds at that rate. Until the last day, the long steps still add to the age.

The site then gets generated rows that count as exported, and the alarms' entries for a year of 50 devices that wake
every hour, both as release 0.6 stored them. The first start may convert these, and is shown by itself. A start lasts
until a new reading is in every table and has raised its alarm, and a new row is exported. The new site
has run once, and has 1,000 exported rows. Memory is the sum of the processes' peak resident sizes.

The exit status is 1 if a reading is missing or doubled, or a row is exported again.
"""

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.support.measure import TreeMeter, group_usage, median, row
from benchmarks.support.site_load import MESSAGES_PER_S, SENSORS, Sensors
from benchmarks.support.site_project import write_site_files
from tests.support.lived_site.clock import DAY_S
from tests.support.lived_site.inventory import measure_log_age_s, read_batches
from tests.support.lived_site.senders import publish
from tests.support.lived_site.site import LivedSite
from tests.support.processes import ROOT
from tests.support.services.released_wheels import unpacked_release

LONG_STEP_DAYS = 3
NEW_SITE_EXPORTED_ROWS = 1000
ROWS_PER_COMMIT = 500_000
EXPORT = """
[[results]]
table = "reports"
to = "erp"

[to.erp]
file = "exported.jsonl"
"""
REPORTS = """
SELECT 'room-' || i % 100 AS device, TIMESTAMPTZ '2025-01-01 00:00Z' + INTERVAL (i // 100) MINUTE AS start,
       i % 977 / 10 AS mean
FROM range({first}, {end}) t(i)
"""
RECEIPTS = """
SELECT md5('reports' || json_merge_patch('{{}}', to_json(report))) AS id, 'erp' AS receiver, 'sent' AS answer,
       'reports' AS table_name, id AS row_key
FROM ({reports}) report
"""
WAKES = """
SELECT 'edgewater_alarms' AS job, 'judge' AS step,
       format('seq ["well-{{}}",{{}}]', i % 50,
              (SELECT max(epoch) FROM readings) - ((960 + i // 50) * 3600 << 32) + i) AS entry,
       1::BIGINT AS version, unhex('01') AS value
FROM range({wakes}) t(i)
"""
"""An epoch begins with its time. The newest wake is 40 days old, and the rows of all have expired."""
COMMIT = """
import json, sys, edgewater
with edgewater.open(sys.argv[1]) as lake:
    lake.commit({table: lake.query(sql).arrow() for table, sql in json.loads(sys.argv[2]).items()})
"""


class StartCost(NamedTuple):
    """What all processes of `up` have used."""

    cpu_s: float
    memory_mb: float


class TypicalSite:
    """The project of typical_site.py, with an export."""

    def __init__(self, folder: Path, source: Path) -> None:
        folder.mkdir()
        write_site_files(folder, has_history=False)
        with (folder / "edgewater.toml").open("a") as settings:
            settings.write(EXPORT)

        self.site = LivedSite(folder, source)
        self._messages = 0
        self._starts = 0

    def send(self, devices: list[str], temperature: float) -> None:
        """Publish a reading of each device, and wait until every table has them."""
        publish(self.site, dict.fromkeys(devices, json.dumps({"temperature": temperature}).encode()))
        self._messages += len(devices)

        for table in ("readings", "fahrenheit", "counted"):
            self.site.wait_for_total(self._messages, table)
        self.site.wait_for_total(self._messages, "means", "sum(n)")

    def live(self, steps_s: list[int]) -> list[float]:
        """Send the sensors' readings before each step of the clock. Return the log's age after each."""
        ages_s = []
        for step_s in steps_s:
            self.send([f"room-{number:03}" for number in range(SENSORS)], 20.5)
            self.site.pass_time(step_s)
            ages_s.append(measure_log_age_s(self.site))
        return ages_s

    def measure_message_bytes(self) -> float:
        """Return what a message takes in the empty log at the typical rate, at which some share a record."""
        with contextlib.closing(Sensors(self.site.read_status("mqtt")["port"])) as sensors:
            for _ in range(SENSORS):
                time.sleep(max(0, sensors.send_next()))
        self._messages += SENSORS
        self.site.wait_for_total(self._messages, "readings")

        partitions = self.site.data.glob("log/edgewater.batches-*")
        return sum(batch.size for partition in partitions for batch in read_batches(partition)) / SENSORS

    def commit(self, **queries: str) -> None:
        """Append each query's rows to a table. It takes a process of its own to do so on the site's clock."""
        command = [sys.executable, "-P", "-c", COMMIT, self.site.data / "lake", json.dumps(queries)]
        subprocess.run(command, env=self.site.up.environment, check=True)

    def add_exported_rows(self, count: int) -> None:
        """Store rows together with the receiver's answers to them."""
        for first in range(0, count, ROWS_PER_COMMIT):
            reports = REPORTS.format(first=first, end=min(count, first + ROWS_PER_COMMIT))
            self.commit(reports=reports, edgewater_sent=RECEIPTS.format(reports=reports))

    def measure_start(self) -> StartCost:
        """Start `up`, and return its cost until every service has done new work."""
        site = self.site
        self._starts += 1
        device = f"probe-{self._starts:03}"
        self.commit(reports=f"SELECT '{device}' AS device, now() AS start, 1.5::DOUBLE AS mean")

        with site.running():
            self.send([device], 90)
            site.wait(lambda: any(device in line for line in site.read_lines("alarms.jsonl")), "the alarm")
            site.wait(lambda: any(device in line for line in site.read_lines("exported.jsonl")), "the export")
            cost = StartCost(TreeMeter(site.up.pid).read().cpu_s, group_usage(site.up.pid).peak_mb)
            site.pass_time(0)  # Otherwise the next start would pay for this run's maintenance.

        assert len(site.read_lines("exported.jsonl")) == self._starts, "rows were exported again"
        return cost


def print_log_size(aged: TypicalSite, days: int, short_step_s: int) -> None:
    """Let the site live, and print the size that its log would have at the typical rate."""
    steps_per_day = DAY_S // short_step_s
    with aged.site.running():
        message_bytes = aged.measure_message_bytes()
        aged.live([LONG_STEP_DAYS * DAY_S] * (days // LONG_STEP_DAYS - 1))
        ages_s = aged.live([short_step_s] * steps_per_day * LONG_STEP_DAYS)

    age_s = max(ages_s[-steps_per_day:])
    print(row("days lived", "oldest record, days", "bytes a message", "log, GB"))
    print(row(*["---"] * 4))
    print(row(days, age_s / DAY_S, message_bytes, age_s * MESSAGES_PER_S * message_bytes / 1e9), flush=True)


def print_starts(new: TypicalSite, aged: TypicalSite, starts: int) -> None:
    """Start both sites in turn, and print the medians."""
    new.measure_start()
    first_costs = [aged.measure_start()]
    new_costs, aged_costs = [], []
    for _ in range(starts):
        new_costs.append(new.measure_start())
        aged_costs.append(aged.measure_start())

    print(f"\n{row('start', 'CPU s', 'MB', 'CPU ratio', 'memory ratio')}\n{row(*['---'] * 5)}")
    new_cpu_s = median(cost.cpu_s for cost in new_costs)
    new_mb = median(cost.memory_mb for cost in new_costs)
    for name, costs in {"new site": new_costs, "aged site": aged_costs, "aged site, first start": first_costs}.items():
        cpu_s = median(cost.cpu_s for cost in costs)
        memory_mb = median(cost.memory_mb for cost in costs)
        print(row(name, cpu_s, memory_mb, cpu_s / new_cpu_s, memory_mb / new_mb))


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", help="the commit that runs instead of this code")
    parser.add_argument("--days", type=int, default=30, choices=range(3, 40, LONG_STEP_DAYS))
    parser.add_argument("--step-hours", type=int, default=4, help="the length of a step in the last three days")
    parser.add_argument("--exported-rows", type=int, default=3_000_000)
    parser.add_argument("--wakes", type=int, default=50 * 24 * 365)
    parser.add_argument("--starts", type=int, default=3, help="the measured starts of each site; 0: only the log")
    parser.add_argument("--quick", action="store_true", help="three days and little history, to see that it works")

    if parser.parse_args().quick:
        parser.set_defaults(days=3, step_hours=24, exported_rows=2000, wakes=1000, starts=1)
    return parser.parse_args()


def main() -> None:
    """Print both tables."""
    arguments = parse_arguments()
    source = unpacked_release(arguments.release) if arguments.release else ROOT

    with tempfile.TemporaryDirectory(prefix="edgewater-bench-") as folder:
        aged = TypicalSite(Path(folder, "aged"), source)
        print_log_size(aged, arguments.days, arguments.step_hours * 3600)
        if not arguments.starts:
            return

        aged.add_exported_rows(arguments.exported_rows)
        aged.commit(job_memory=WAKES.format(wakes=arguments.wakes))

        new = TypicalSite(Path(folder, "new"), source)
        with new.site.running():
            new.live([0])
        new.add_exported_rows(NEW_SITE_EXPORTED_ROWS)

        print_starts(new, aged, arguments.starts)
    print("\neach reading is stored once, and no row was exported again")


if __name__ == "__main__":
    main()
