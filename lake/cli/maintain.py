"""The command `edgewater lake maintain`, which runs compaction, retention and vacuum, with or without workers.

Guarantees: they are those of `lake.maintenance`. Ctrl-C leaves at most an orphan file, which a later run deletes.

Limits: with `--once`, the command runs unthrottled until nothing is left to do. Otherwise it runs indefinitely and
works for `--share` of the time.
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
Workers do this automatically. If a running worker holds the leader lease, this command leaves the work to it.
Compaction merges small files into larger ones, sorted by device and time, and merges partial rows with the same key.
Rows older than --retention are deleted. So are files that no snapshot of the last hour needs, and files of
transactions that never committed."""


def add_maintain_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `maintain` and its hidden alias `upkeep`."""
    parser = add_command(
        commands,
        "maintain",
        _maintain,
        "compact small files, expire old rows and delete unused files",
        "  edgewater lake maintain --once\n  edgewater lake maintain --retention readings=30d,readings_1m=2y\n",
        _MORE,
    )
    commands.choices["upkeep"] = parser
    parser.add_argument("--once", action="store_true", help="do all pending work without throttling, then exit")
    parser.add_argument(
        "--retention", default="", metavar="TABLE=AGE,...", help="delete older rows; AGE like 12h, 30d, 2y"
    )
    parser.add_argument(
        "--share", type=float, default=SHARE, metavar="X", help="fraction of the time to work; default: %(default)s"
    )


def _maintain(arguments: argparse.Namespace) -> None:
    from lake.maintenance.retention_policy import parsed_retention
    from lake.maintenance.throttle import Pace
    from lake.names.checker import check_names
    from lake.names.references import list_retention_references

    if not 0 < arguments.share <= 1:
        raise SettingsError(f"--share {arguments.share:g} is out of range; give a fraction above 0 and at most 1")
    retention_s = parsed_retention(arguments.retention)
    throttle = Pace(1.0 if arguments.once else arguments.share, SystemClock(), time.sleep)
    with opened_commits(arguments) as commits:
        maintenance = commits.maintenance(retention_s)
        commits.publish()
        for warning in check_names(commits.snapshot(), list_retention_references("--retention", retention_s)):
            print(f"warning: {escaped(str(warning))}", file=sys.stderr, flush=True)
        while True:
            throttle.begin()
            try:
                summary = maintenance.step(throttle.rest)
            except (RetryError, RejectError, FencedError) as error:
                _failed(error, once=arguments.once)
                time.sleep(_IDLE_S)
                continue
            if summary:
                print(escaped(summary), flush=True)
                throttle.rest()
            elif arguments.once:
                for name, size in maintenance.report.tables.items():
                    print(f"{escaped(name)}: {size.files:,} files, {size.bytes:,} bytes")
                break
            else:
                throttle.rest()
                time.sleep(_IDLE_S)
        if not maintenance.report.elected:
            print("another process, which is the leader, maintains this lake")


def _failed(error: EdgewaterError, *, once: bool) -> None:
    if once:
        raise error
    print(f"edgewater: {escaped_lines(str(error))}", file=sys.stderr, flush=True)
