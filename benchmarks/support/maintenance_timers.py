"""Time the kinds of maintenance in this process, by wrapping the methods that do them. It also works in a release.

    python -m benchmarks.support.maintenance_timers FILE worker run ...

As a program, it runs that command of `edgewater`, and keeps the totals in FILE as JSON. CPU time is then that of the
maintenance thread, because the other threads write rows.
"""

import json
import runpy
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lake.maintenance.background_check import BackgroundCheck
from lake.maintenance.file_replacement import MaintenanceContext
from lake.maintenance.hourly_rollup import HourlyRollup
from lake.maintenance.scheduler import Maintenance
from lake.maintenance.summary_writer import SummaryWriter
from lake.maintenance.table_cache import TableCache
from lake.maintenance.throttle import MaintenanceThrottle

MERGES = "merges"
SUMMARIES = "summaries"
HOURS = "hours"
FILE_LISTS = "file lists"
DAMAGE_CHECK = "damage check"
"""It reads files in random order, so its cost varies with whether a large one falls into the run."""
OTHER = "other"
"""The rest of each step: planning, vacuum and retention."""
KINDS = (MERGES, SUMMARIES, HOURS, FILE_LISTS, DAMAGE_CHECK, OTHER)

_RESTING = "resting"
_REPORT_INTERVAL_S = 0.25


class MaintenanceTimers:
    """The seconds that each kind of work has taken, without the throttle's sleeps. Create only one in a process."""

    def __init__(self, read_cpu_s: Callable[[], float]) -> None:
        self.cpu_s: dict[str, float] = defaultdict(float)
        self.elapsed_s: dict[str, float] = defaultdict(float)
        self.merges: list[dict[str, Any]] = []
        """The table, files, rows, bytes and CPU seconds of each merge. All but the last describe its input."""
        self._read_cpu_s = read_cpu_s
        self._kind = _RESTING
        self._since = (0.0, 0.0)

        self._time_method(Maintenance, "step", OTHER)
        self._time_method(TableCache, "refresh", FILE_LISTS)
        self._time_method(BackgroundCheck, "step", DAMAGE_CHECK)
        self._time_method(MaintenanceContext, "write_replacement", MERGES)
        self._time_method(MaintenanceContext, "commit_replacement", MERGES)
        self._time_method(SummaryWriter, "step", SUMMARIES)
        self._time_method(HourlyRollup, "step", HOURS)
        self._time_method(MaintenanceThrottle, "sleep", _RESTING)
        self._record_merges()

    def to_json(self) -> dict[str, Any]:
        """Return the totals so far."""
        return {"cpu_s": dict(self.cpu_s), "elapsed_s": dict(self.elapsed_s), "merges": list(self.merges)}

    def reset(self) -> None:
        self.cpu_s.clear()
        self.elapsed_s.clear()
        self.merges.clear()

    def _switch_to(self, kind: str) -> str:
        """Charge the time since the last switch to the current kind, and return that kind."""
        previous = self._kind
        now = self._read_cpu_s(), time.monotonic()
        if previous != _RESTING:
            self.cpu_s[previous] += now[0] - self._since[0]
            self.elapsed_s[previous] += now[1] - self._since[1]
        self._kind = kind
        self._since = now
        return previous

    def _time_method(self, owner: type, name: str, kind: str) -> None:
        method = getattr(owner, name)

        def timed(*arguments: Any, **options: Any) -> Any:
            previous = self._switch_to(kind)
            try:
                return method(*arguments, **options)
            finally:
                self._switch_to(previous)

        setattr(owner, name, timed)

    def _record_merges(self) -> None:
        write = MaintenanceContext.write_replacement

        def recorded(context: MaintenanceContext, staging: str, source: Any, *arguments: Any, **options: Any) -> Any:
            before_s = self.cpu_s[MERGES]
            file = write(context, staging, source, *arguments, **options)
            merge = {
                "table": source.table,
                "files": len(source.files),
                "rows": sum(file.rows for file in source.files),
                "bytes": sum(file.size for file in source.files),
                "cpu_s": self.cpu_s[MERGES] - before_s,
            }
            self.merges.append(merge)
            return file

        MaintenanceContext.write_replacement = recorded  # type: ignore[method-assign,assignment]


def _keep_reporting(timers: MaintenanceTimers, path: Path) -> None:
    while True:
        path.with_suffix(".new").write_text(json.dumps(timers.to_json()))
        path.with_suffix(".new").replace(path)
        time.sleep(_REPORT_INTERVAL_S)


def main() -> None:
    arguments = MaintenanceTimers(time.thread_time), Path(sys.argv.pop(1))
    threading.Thread(target=_keep_reporting, args=arguments, daemon=True).start()
    runpy.run_module("edge_agent.cli", run_name="__main__")


if __name__ == "__main__":
    main()
