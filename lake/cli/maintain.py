"""The command `edgewater lake maintain`, which runs compaction, retention and vacuum, with or without workers.

Guarantees: they are those of `lake.maintenance`. Ctrl-C leaves at most an orphan file, which a later run deletes.

Limits: with `--once`, the command runs unthrottled until nothing is left to do. Otherwise it runs indefinitely and
works for a share of the time, as a worker does (see `lake.maintenance.throttle`).
"""

import argparse
import os
import sys
import time

from edgewater.errors import EdgewaterError, FencedError, RejectError, RetryError, SettingsError
from edgewater.system.clock import SystemClock, format_utc_minute
from edgewater.system.processes.allocators import get_allocator_variables
from edgewater.text.escaping import escape_lines, escape_text
from edgewater.text.plurals import count_of
from lake.cli.shared_options import add_command, open_selected_commits

_IDLE_S = 1.0

_DESCRIPTION = """\
Workers do this automatically. If a running worker holds the leader lease, this command leaves the work to it.
Compaction merges small files into larger ones, sorted by device and time, and merges partial rows with the same key.
The hours of readings_1h are stored. While readings_1m is a view, an age for readings needs the same for readings_1m.
Rows older than --retention are deleted. So are files that no snapshot of the last hour needs, and files of
transactions that never committed. `edgewater lake keep-files` keeps replaced files for longer.
After the clock has jumped, or nothing has run, for more than four days, retention leaves out that time for a week, or
until --confirm-clock."""


def add_maintain_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `maintain`."""
    parser = add_command(
        commands,
        "maintain",
        _run_maintain,
        "compact small files, expire old rows and delete unused files",
        "  edgewater lake maintain --once\n  edgewater lake maintain --retention readings=1y,readings_1m=1y\n",
        _DESCRIPTION,
    )
    parser.add_argument("--once", action="store_true", help="do all pending work without throttling, then exit")
    parser.add_argument(
        "--retention", default="", metavar="TABLE=AGE,...", help="delete older rows; AGE like 12h, 30d, 2y"
    )
    parser.add_argument(
        "--share",
        type=float,
        metavar="X",
        help="fraction of the time to work; default: a fifth, and up to all of it while maintenance is behind",
    )
    parser.add_argument(
        "--confirm-clock",
        action="store_true",
        help="record that this machine's clock is right, so that nothing waits after a jump; exit unless --once or "
        "--retention is given",
    )


def _confirm_clock(arguments: argparse.Namespace) -> None:
    from lake.maintenance.clock_watch import confirm_clock

    with open_selected_commits(arguments) as commits:
        confirm_clock(commits)
    print(f"confirmed that it is {format_utc_minute(time.time())}", flush=True)


def _run_maintain(arguments: argparse.Namespace) -> None:
    # pyarrow reads its variable when it is imported. With its own allocator, a large merge takes about 30 MB more.
    if "pyarrow" not in sys.modules:
        os.environ.update(get_allocator_variables())
    from lake.compaction.retention_policy import parse_retention
    from lake.damage.reports import build_damage_notices
    from lake.maintenance.scheduler import Maintenance
    from lake.maintenance.throttle import MaintenanceThrottle
    from lake.names.checker import check_names
    from lake.names.references import list_retention_references

    if arguments.share is not None and not 0 < arguments.share <= 1:
        raise SettingsError(f"--share {arguments.share:g} is out of range; give a fraction above 0 and at most 1")
    retention_s = parse_retention(arguments.retention)
    if arguments.confirm_clock:
        _confirm_clock(arguments)
        if not (arguments.once or retention_s):
            return

    throttle = MaintenanceThrottle(1.0 if arguments.once else arguments.share, SystemClock(), time.sleep)
    with open_selected_commits(arguments) as commits:
        maintenance = Maintenance(commits, retention_s)
        commits.publish()
        for warning in check_names(commits.snapshot(), list_retention_references("--retention", retention_s)):
            print(f"warning: {escape_text(str(warning))}", file=sys.stderr, flush=True)
        reported: set[tuple[str, str]] = set()
        while True:
            throttle.start_work()
            try:
                summary = maintenance.step(throttle.sleep)
            except (RetryError, RejectError, FencedError) as error:
                _report_or_raise(error, once=arguments.once)
                throttle.reset_share()
                time.sleep(_IDLE_S)
                continue
            all_notices = [*maintenance.report.notices, *build_damage_notices(maintenance.report.damage)]
            notices = {(notice["level"], notice["name"]): notice["text"] for notice in all_notices}
            for level, name in sorted(notices.keys() - reported):
                label = "note" if level == "note" else "warning"
                print(f"{label}: {escape_text(notices[level, name])}", file=sys.stderr, flush=True)
            reported = {*notices}
            if summary:
                print(escape_text(summary), flush=True)
                throttle.sleep()
            elif arguments.once:
                for name, size in maintenance.report.tables.items():
                    print(f"{escape_text(name)}: {count_of(size.files, 'file')}, {count_of(size.bytes, 'byte')}")
                break
            else:
                throttle.sleep()
                throttle.reset_share()
                time.sleep(_IDLE_S)
        if not maintenance.report.elected:
            print("another process, which is the leader, maintains this lake")


def _report_or_raise(error: EdgewaterError, *, once: bool) -> None:
    if once:
        raise error
    print(f"edgewater: {escape_lines(str(error))}", file=sys.stderr, flush=True)
