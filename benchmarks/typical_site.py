"""Measure the memory, CPU time and disk writes of a typical small site, beside Mosquitto with InfluxDB.

    python benchmarks/typical_site.py [--release COMMIT] [--without-syncs] [--seconds 900] [--python PATH]
    python benchmarks/typical_site.py --seconds 3600 --memory-limit-mb 900
    python benchmarks/typical_site.py --history-days 365 --seconds 1800 --memory-limit-mb 900 [--history-folder PATH]
    python benchmarks/typical_site.py --init [--release COMMIT] [--seconds 60]
    python benchmarks/typical_site.py --idle [--release COMMIT] [--seconds 60]
    python benchmarks/typical_site.py --quick

A hundred sensors send ten JSON messages a second in all, with QoS 1 and at random times. The project has three jobs,
two alarm rules and an open dashboard. `--init` runs the unchanged project of `edgewater init` instead, and `--idle` a
stack to which nothing is sent. An earlier release and the peer get the same load at the same time. The peer is left
out unless `influxd` is on the PATH.

As root, each site has an ext4 loop device of its own, whose counters include the journal. A process's writes are only
the pages that it has dirtied. Memory is the PSS that a site would have alone on the machine. Use `--python` for an
installation without pandas, which pyarrow would load. Delays are measured last, so that a saving that only makes
results later shows as such. Each probe is a sensor's second value, because a first one is written at once in case it
raises an alarm.

With `--history-days`, the site runs alone with that much history, whose charts are opened again and again while the
alarms are probed (see `support/aged_site_run.py`). Building a year takes minutes, so `--history-folder` keeps it. As
in any new lake, `readings_1m` is a view. With `--minutes-as-table`, it is stored.

The exit status is 1 if a table or an alarm is wrong, a service has restarted, or a process was killed for memory.
"""

import argparse
import contextlib
import math
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.flash_writes import disk
from benchmarks.support.aged_site_run import run_aged_site
from benchmarks.support.footprint import count_wakeups, measure_memory_mb, read_cpu_s, read_dirtied_bytes
from benchmarks.support.measure import descendants, row
from benchmarks.support.memory_limit import limit_memory
from benchmarks.support.site_peer import PeerSite
from benchmarks.support.site_project import THIS_CODE, UNSYNCED, EdgewaterSite, Project
from tests.support.data.lake_rows import landed_rows
from tests.support.processes import ROOT
from tests.support.services.released_wheels import unpacked_release
from tests.support.wait import until

PEER = "Mosquitto and InfluxDB"
IMAGE_BYTES = 4 << 30
MEMORY_INTERVAL_S = 30
PROCESS_COLUMNS = ("MB", "anonymous MB", "CPU, % of a core", "wake-ups/s", "dirtied GB a day")
SITE_COLUMNS = ("MB", "largest MB", "CPU, % of a core", "GB a day", "flushes/s", "messages/s")


class IdleStack:
    """`edgewater up` in an empty folder, with no functions, sensors or visitors."""

    def __init__(self, project: Project, cleanup: contextlib.ExitStack) -> None:
        self._project = project
        self.pids = [cleanup.enter_context(project.up())]

    def name_processes(self) -> dict[int, str]:
        """Return the services' names by process id."""
        return self._project.name_processes()

    def use(self) -> contextlib.AbstractContextManager[None]:
        """Add no load."""
        return contextlib.nullcontext()

    def check(self) -> None:
        """Raise AssertionError if a service has restarted."""
        restarts = self._project.count_restarts()
        assert not any(restarts.values()), f"services have restarted: {restarts}"


class NewProject(IdleStack):
    """The project of `edgewater init`, whose only load is its own function."""

    def __init__(self, project: Project, cleanup: contextlib.ExitStack) -> None:
        project.run("init")
        super().__init__(project, cleanup)

    def check(self) -> None:
        """Raise AssertionError unless rows have arrived and no service has restarted."""
        until(lambda: landed_rows(self._project.data / "lake"), what="the function's rows")
        super().check()


@dataclass(frozen=True, slots=True)
class Costs:
    """The values of SITE_COLUMNS, and those of PROCESS_COLUMNS for each process."""

    total: tuple[float, ...]
    by_process: dict[str, tuple[float, ...]]


class MeasuredSite:
    """A site on a disk of its own. `name` is THIS_CODE, UNSYNCED, PEER or the commit of a release."""

    def __init__(self, name: str, arguments: argparse.Namespace, cleanup: contextlib.ExitStack) -> None:
        temporary = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-"))
        volume, self._read_disk = cleanup.enter_context(disk(Path(temporary), IMAGE_BYTES))
        self._has_own_disk = volume.is_mount()
        folder = volume / "site"
        folder.mkdir()

        self.group = None
        if name == THIS_CODE and arguments.memory_limit_mb:
            self.group = cleanup.enter_context(limit_memory(arguments.memory_limit_mb * 1_000_000))

        if name == PEER:
            self.site = PeerSite(folder, cleanup)
        else:
            source = ROOT if name in (THIS_CODE, UNSYNCED) else unpacked_release(name)
            project = Project(folder, arguments.python, source, self.group, skips_syncs=name == UNSYNCED)
            self.site = arguments.kind(project, cleanup)
        print(f"{name} runs in {folder}", flush=True)

    def _list_pids(self) -> list[int]:
        return [pid for root in self.site.pids for pid in (root, *descendants(root))]

    def _count_messages(self) -> float:
        return self.site.sent if isinstance(self.site, EdgewaterSite) else math.nan

    def _watch_memory(self, seconds: float) -> float:
        """Wait for `seconds`, and return the largest of the memory samples in MB."""
        ends_s = time.monotonic() + seconds
        largest_mb = 0.0
        while time.monotonic() < ends_s:
            memory = measure_memory_mb(self._list_pids())
            largest_mb = max(largest_mb, sum(anonymous + files for anonymous, files in memory.values()))
            time.sleep(max(0, min(MEMORY_INTERVAL_S, ends_s - time.monotonic())))
        return largest_mb

    def measure(self, seconds: float) -> Costs:
        """Watch the site for `seconds`."""
        names = self.site.name_processes()
        pids = self._list_pids()
        disk_before = self._read_disk()
        messages_before = self._count_messages()
        began_s = time.monotonic()
        before = {pid: (read_cpu_s(pid), count_wakeups(pid), read_dirtied_bytes(pid)) for pid in pids}

        largest_mb = self._watch_memory(seconds)
        assert set(self._list_pids()) == set(pids), f"the processes changed: {names}, {self.site.name_processes()}"

        disk_after = self._read_disk()
        took_s = time.monotonic() - began_s
        messages_per_s = (self._count_messages() - messages_before) / took_s
        days = took_s / 86_400

        after = {pid: (read_cpu_s(pid), count_wakeups(pid), read_dirtied_bytes(pid)) for pid in pids}
        memory = measure_memory_mb(pids)  # This comes last, because it takes many seconds on a busy machine.

        by_process = {}
        for pid, (cpu_s, wakeups, dirtied) in before.items():
            anonymous_mb, files_mb = memory[pid]
            cpu_after_s, wakeups_after, dirtied_after = after[pid]
            by_process[names.get(pid, f"process {pid}")] = (
                anonymous_mb + files_mb,
                anonymous_mb,
                (cpu_after_s - cpu_s) / took_s * 100,
                (wakeups_after - wakeups).total() / took_s,
                (dirtied_after - dirtied) / days / 1e9,
            )
        by_process["all"] = tuple(sum(column) for column in zip(*by_process.values(), strict=True))

        memory_mb, _, cpu_percent, _, gb_a_day = by_process["all"]
        if self._has_own_disk:
            gb_a_day = (disk_after.bytes - disk_before.bytes) / days / 1e9
        flushes_per_s = (disk_after.flushes - disk_before.flushes) / took_s
        return Costs(
            (memory_mb, max(largest_mb, memory_mb), cpu_percent, gb_a_day, flushes_per_s, messages_per_s), by_process
        )


def print_table(title: str, columns: tuple[str, ...], rows: dict[str, tuple[float, ...]]) -> None:
    """Print a Markdown table."""
    print(f"\n{row(title, *columns)}\n{row('---', *['---'] * len(columns))}")
    for name, figures in rows.items():
        print(row(name, *figures), flush=True)


def print_costs(costs: dict[str, Costs]) -> None:
    """Print each site's processes, then the totals and their ratios."""
    for name, site in costs.items():
        print_table(name, PROCESS_COLUMNS, site.by_process)

    totals = {name: site.total for name, site in costs.items()}
    for name, site in costs.items():
        if name != THIS_CODE:
            pairs = zip(costs[THIS_CODE].total, site.total, strict=True)
            totals[f"ratio to {name}"] = tuple(ours / theirs if theirs else math.nan for ours, theirs in pairs)
    print_table("in all", SITE_COLUMNS, totals)


def print_delays(sites: dict[str, MeasuredSite], probes: int) -> None:
    """Probe the sites that have jobs at the same time, and print how late their results are."""
    probed = {name: measured.site for name, measured in sites.items() if isinstance(measured.site, EdgewaterSite)}
    with ThreadPoolExecutor() as threads:
        delays = list(threads.map(lambda site: site.measure_delays(probes), probed.values()))

    rows = {name: tuple(by_place.values()) for name, by_place in zip(probed, delays, strict=True)}
    print_table("mean delay in s", tuple(delays[0]), rows)


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.set_defaults(kind=EdgewaterSite)
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument(
        "--init", dest="kind", action="store_const", const=NewProject, help="run `edgewater init`'s project"
    )
    kinds.add_argument(
        "--idle", dest="kind", action="store_const", const=IdleStack, help="run a stack without any load"
    )
    parser.add_argument("--release", help="the commit that runs beside this code, or with a history instead of it")
    parser.add_argument("--without-syncs", action="store_true", help="also run this code with sync_before_ack = false")
    parser.add_argument("--seconds", type=float, default=900, help="how long the costs are measured")
    parser.add_argument("--warm-up", type=float, default=60, help="the seconds before that")
    parser.add_argument("--probes", type=int, default=30, help="the number of messages whose delays are measured")
    parser.add_argument("--memory-limit-mb", type=int, help="run this code in a control group without swap")
    parser.add_argument("--history-days", type=int, help="open charts of this much history, under the memory limit")
    parser.add_argument("--history-folder", type=Path, help="keeps the history for further runs on the same day")
    parser.add_argument("--minutes-as-table", action="store_true", help="give the history stored minutes")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs Edgewater")
    parser.add_argument("--quick", action="store_true", help="a few seconds, to see that it works")

    if parser.parse_args().quick:
        parser.set_defaults(seconds=5, warm_up=10, probes=2)
    arguments = parser.parse_args()
    if arguments.history_days and (arguments.kind is not EdgewaterSite or not arguments.memory_limit_mb):
        parser.error("--history-days needs --memory-limit-mb, and does not go with --init or --idle")
    if arguments.minutes_as_table and not arguments.history_days:
        parser.error("--minutes-as-table needs --history-days")
    return arguments


def main() -> None:
    """Run all sites at the same time, and print their tables."""
    arguments = parse_arguments()
    if arguments.history_days:
        run_aged_site(arguments, unpacked_release(arguments.release) if arguments.release else ROOT)
        return

    names = [THIS_CODE]
    if arguments.release:
        names.append(arguments.release)
    if arguments.without_syncs:
        names.append(UNSYNCED)
    if not shutil.which("influxd"):
        print("the peer is left out (apt-get install influxdb mosquitto)")
    elif arguments.kind is EdgewaterSite:
        names.append(PEER)

    with contextlib.ExitStack() as cleanup:
        sites = {name: MeasuredSite(name, arguments, cleanup) for name in names}

        # The loads start together, because a site's cost grows with the rows that it has.
        with contextlib.ExitStack() as loads, ThreadPoolExecutor() as threads:
            for measured in sites.values():
                loads.enter_context(measured.site.use())
            time.sleep(arguments.warm_up)

            costs = threads.map(lambda measured: measured.measure(arguments.seconds), sites.values())
            print_costs(dict(zip(sites, costs, strict=True)))
            if arguments.probes and arguments.kind is EdgewaterSite:
                print_delays(sites, arguments.probes)

        for measured in sites.values():
            measured.site.check()
        if group := sites[THIS_CODE].group:
            assert group.count_kills() == 0, "the kernel killed a process at the memory limit"
    print("\nevery site has its rows, and no service restarted")


if __name__ == "__main__":
    main()
