"""Run the typical site with a history under a memory limit, and probe its alarms while the history's charts are opened.

The stored query has processed the history before the limit applies, as it would have during the year. The steps see
only new rows. The limit counts the cached pages of the lake, and those of an installation that `--python` names.
"""

import argparse
import contextlib
import json
import math
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import lake
from benchmarks.support.measure import row
from benchmarks.support.memory_limit import MemoryGroup, evict_cached_files, limit_memory
from benchmarks.support.site_history import YEAR_DASHBOARD, Visitor
from benchmarks.support.site_load import repeat_in_background
from benchmarks.support.site_project import EdgewaterSite, Project, write_site_files
from lake.query.confined.pool import IDLE_MAX_S
from lake.snapshot import unwrap_snapshot
from tests.support.processes import ROOT

_ALARM_INTERVAL_S = 6.18
_ALARM_AIM_S = 5.0
_SAMPLE_INTERVAL_S = 0.05
_BACKFILL_POLL_S = 5.0
_BACKFILL_MAX_S = 3600.0
_REST_S = IDLE_MAX_S + 5
"""By then, the services have closed their idle DuckDB instances and query processes."""


@dataclass(slots=True)
class _PeakMemory:
    """The largest samples of a group's memory."""

    group: MemoryGroup
    anonymous_mb: float = 0.0
    with_files_mb: float = 0.0

    def sample(self) -> float:
        """Take a sample, and return the pause until the next one."""
        anonymous_mb, mapped_mb = self.group.read_memory_mb()
        self.anonymous_mb = max(self.anonymous_mb, anonymous_mb)
        self.with_files_mb = max(self.with_files_mb, anonymous_mb + mapped_mb)
        return _SAMPLE_INTERVAL_S


def run_aged_site(arguments: argparse.Namespace, source: Path) -> None:
    """Print the figures of the packages in `source`. Raise AssertionError after a kill, a restart or a wrong table."""
    with contextlib.ExitStack() as cleanup:
        temporary = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="edgewater-bench-")))
        prepared = Project((arguments.history_folder or temporary / "history").absolute(), arguments.python, source)
        minutes = "table" if arguments.minutes_as_table else "view"
        _prepare_history(prepared, arguments.history_days, minutes)

        group = cleanup.enter_context(limit_memory(arguments.memory_limit_mb * 1_000_000))
        project = Project(temporary / "site", arguments.python, source, group)
        shutil.copytree(prepared.data, project.data, ignore=shutil.ignore_patterns("run"))
        (project.folder / "dashboards").mkdir()
        (project.folder / "dashboards" / "year.json").write_text(json.dumps(YEAR_DASHBOARD))
        if arguments.python != sys.executable:
            evict_cached_files(Path(arguments.python).absolute().parents[1] / "lib")

        print(f"the site runs in {project.folder}", flush=True)
        site = EdgewaterSite(project, cleanup)
        evict_cached_files(project.data / "lake")
        with site.use():
            time.sleep(arguments.warm_up)
            _measure(project, site, group, arguments)
        with lake.open(project.data / "lake") as opened:
            print(f"readings_1m is a {'view' if unwrap_snapshot(opened.snapshot()).minutes_are_view else 'table'}")

        assert group.count_kills() == 0, "the kernel killed a process at the memory limit"
        assert not any(project.count_restarts().values()), "a service has restarted"
        site.check()
    print("\nevery site has its rows, and no service restarted")


def _prepare_history(project: Project, days: int, minutes: str) -> None:
    """Write the history unless the folder has it, and run the site until its stored query has processed every row."""
    marker = project.folder / f"prepared-{days}-days-{minutes}"
    if marker.exists():
        return
    if project.data.exists():
        sys.exit(f"{project.folder} has an unfinished or a different history; delete it or name another folder")

    print(f"preparing {days} days in {project.folder}", flush=True)
    project.folder.mkdir(parents=True, exist_ok=True)
    # The generator takes a gigabyte, which a process of its own gives back.
    generator = [sys.executable, "-m", "benchmarks.support.site_history", str(project.data / "lake"), str(days)]
    subprocess.run([*generator, minutes], cwd=ROOT, check=True)

    _process_history(project)
    marker.touch()


def _process_history(project: Project) -> None:
    write_site_files(project.folder, has_history=True)
    project.run("devices", "set", "meter-*", "energy.kind=counter", "energy.restarts=never")

    deadline_s = time.monotonic() + _BACKFILL_MAX_S
    with project.up(), lake.open(project.data / "lake") as opened:
        while not _has_processed_all(opened.snapshot()):
            assert time.monotonic() < deadline_s, f"the job did not process the history in {_BACKFILL_MAX_S:g} s"
            time.sleep(_BACKFILL_POLL_S)
    project.run("lake", "maintain", "--once")


def _has_processed_all(snapshot: lake.Snapshot) -> bool:
    # No series has two readings in a minute. A query would also compute the rows that are not stored yet.
    stored = unwrap_snapshot(snapshot)
    return "means" in stored.tables and stored.rows("means") >= stored.rows("readings")


def _measure(project: Project, site: EdgewaterSite, group: MemoryGroup, arguments: argparse.Namespace) -> None:
    before_mb, _ = group.read_memory_mb()
    peak = _PeakMemory(group)
    visitor = Visitor(site.console_port, arguments.history_days)
    probes = math.ceil(arguments.seconds / _ALARM_INTERVAL_S)

    try:
        with repeat_in_background(peak.sample), repeat_in_background(visitor.open_charts):
            _print_alarm_delays(site.measure_alarm_delays(probes, _ALARM_INTERVAL_S))
    finally:
        restarts = {name: count for name, count in project.count_restarts().items() if count}
        print(f"kills: {group.count_kills()}; restarts: {restarts or 0}")
        _print_panels(visitor)
        _print_processes(project)

    time.sleep(0 if arguments.quick else _REST_S)
    after_mb, _ = group.read_memory_mb()
    print(
        f"\nanonymous memory: {before_mb:.0f} MB before the charts, {peak.anonymous_mb:.0f} MB at the peak, and "
        f"{after_mb:.0f} MB afterwards; with mapped files, the peak is {peak.with_files_mb:.0f} MB",
        flush=True,
    )


def _print_alarm_delays(delays_s: list[float]) -> None:
    late = sum(delay_s > _ALARM_AIM_S for delay_s in delays_s)
    print(
        f"\n{len(delays_s)} alarms while the charts were open: {statistics.median(delays_s):.1f} s in the median, "
        f"{max(delays_s):.1f} s at most; {late} took more than {_ALARM_AIM_S:g} s"
    )


def _print_panels(visitor: Visitor) -> None:
    print(f"\n{row('panel', 'answers', 'median s', 'errors')}\n{row(*['---'] * 4)}")
    for title, seconds in visitor.seconds.items():
        errors = [f"{count} times: {text}" for (panel, text), count in visitor.errors.items() if panel == title]
        print(row(title, len(seconds), statistics.median(seconds or [math.nan]), "; ".join(errors) or "none"))


def _print_processes(project: Project) -> None:
    print(f"\n{row('process', 'peak resident MB', 'anonymous MB now')}\n{row(*['---'] * 3)}")
    for pid, name in project.name_processes().items():
        with contextlib.suppress(FileNotFoundError):  # A killed process may not have been replaced yet.
            kib = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))
            print(row(name, *(int(kib.get(key, 0)) * 1024 / 1e6 for key in ("VmHWM", "RssAnon"))), flush=True)
