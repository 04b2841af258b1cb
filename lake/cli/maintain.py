"""`edgewater lake maintain`: compact, expire and delete from the command line, beside running workers or without them.

**Delivery**: as `work`; Ctrl-C leaves at most a file that a later run deletes. **Bounds**: with `--once`, as long as
there is something to do, without rests; else for good, for `--share` of the time.
"""

from __future__ import annotations

import argparse
import sys
import time

from edgewater.errors import EdgewaterError, FencedError, RejectError, RetryError, SettingsError
from edgewater.system.clock import SystemClock
from edgewater.text.escaping import escaped, escaped_lines
from lake.cli.shared_options import add_command, opened_commits

__all__ = ["SHARE", "add_maintain_command"]

SHARE = 0.2
_IDLE_S = 1.0

_MORE = """\
A worker does this by itself; where one runs that is the leader, this command leaves it to the worker.
Small files are merged into larger ones, sorted by device and time, and partial rows of equal key become one. Rows
that are older than --retention says are taken out. Files that no snapshot of the last hour needs are deleted, and
so are files of transactions that were never decided."""


def add_maintain_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `maintain`, which `upkeep` is another name of."""
    parser = add_command(
        commands,
        "maintain",
        _maintain,
        "merge small files, take out old rows, delete what nothing needs",
        "  edgewater lake maintain --once\n  edgewater lake maintain --retention readings=30d,readings_1m=2y\n",
        _MORE,
    )
    commands.choices["upkeep"] = parser
    parser.add_argument("--once", action="store_true", help="do what there is to do at once, then end")
    parser.add_argument(
        "--retention", default="", metavar="TABLE=AGE,...", help="take out older rows; AGE like 12h, 30d, 2y"
    )
    parser.add_argument(
        "--share", type=float, default=SHARE, metavar="X", help="work for this part of the time; default: %(default)s"
    )


def _maintain(arguments: argparse.Namespace) -> None:
    from lake.maintenance.retention_policy import parsed_retention
    from lake.maintenance.throttle import Pace
    from lake.names.checker import check_names
    from lake.names.references import list_retention_references

    if not 0 < arguments.share <= 1:
        raise SettingsError(f"--share {arguments.share:g} is not above 0 and at most 1; give a part of the time")
    retention_s = parsed_retention(arguments.retention)
    pace = Pace(1.0 if arguments.once else arguments.share, SystemClock(), time.sleep)
    with opened_commits(arguments) as here:
        maintenance = here.maintenance(retention_s)
        here.publish()
        for warning in check_names(here.snapshot(), list_retention_references("--retention", retention_s)):
            print(f"warning: {escaped(str(warning))}", file=sys.stderr, flush=True)
        while True:
            pace.begin()
            try:
                done = maintenance.step(pace.rest)
            except (RetryError, RejectError, FencedError) as error:
                _failed(error, once=arguments.once)
                time.sleep(_IDLE_S)
                continue
            if done:
                print(escaped(done), flush=True)
                pace.rest()
            elif arguments.once:
                for name, size in maintenance.report.tables.items():
                    print(f"{escaped(name)}: {size.files:,} files, {size.bytes:,} bytes")
                break
            else:
                pace.rest()
                time.sleep(_IDLE_S)
        if not maintenance.report.elected:
            print("another process, which is the leader, maintains this lake")


def _failed(error: EdgewaterError, *, once: bool) -> None:
    if once:
        raise error
    print(f"edgewater: {escaped_lines(str(error))}", file=sys.stderr, flush=True)
