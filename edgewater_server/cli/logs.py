"""`edgewater logs`: what the parts of a stack log, together and in the order of time.

**Bounds**: LINES_SHOWN lines without `--since`; memory is that of a line for each part.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from edgewater.errors import StopError, quoted
from edgewater.protocol.names import check_device
from edgewater_server.cli.gateway import add_gateway_options, asked, moment

if TYPE_CHECKING:
    from edgewater_server.status.service_logs import Line

__all__ = ["add_logs_command"]

LINES_SHOWN = 200
_PAUSE_S = 0.3
_EXAMPLES = """\
examples:
  edgewater logs
  edgewater logs worker -f
  edgewater logs boiler-7 -f
  edgewater logs --since 10min
"""


def add_logs_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater logs` to its parser."""
    parser.description = (
        f"Shows the logs of the stack's parts in the order of time, each line with its part: the last {LINES_SHOWN} "
        "lines, or all since a time. Times are this machine's."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "parts", nargs="*", metavar="PART", help="only these, as `edgewater status` names them; or one device"
    )
    add_gateway_options(parser)
    parser.add_argument("-f", "--follow", action="store_true", help="go on with what comes, until Ctrl-C")
    parser.add_argument("--since", metavar="TIME", help="all from then on: 30min, 2h, 7d ago, or 2026-01-01T00:00Z")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.status.service_logs import Follower, last, parts_of, since

    run_dir = arguments.dir / "run"
    known = parts_of(run_dir)
    why = ""
    if len(arguments.parts) == 1 and arguments.parts[0] not in known:
        try:
            return _of_device(arguments, check_device(arguments.parts[0]))
        except StopError as error:
            if arguments.gateway:
                raise
            why = f"; nor of such a device: {error}"
    if not known:
        raise StopError(f"there are no logs in {run_dir}; start a stack: edgewater up --dir {arguments.dir}")
    for part in arguments.parts:
        if part not in known:
            raise StopError(f"there is no log of a part {quoted(part)}; there are {', '.join(known)}{why}")
    parts = arguments.parts or known
    width = max(map(len, parts))
    follower = Follower(run_dir, arguments.parts)
    if arguments.since is None:
        _print(last(run_dir, parts, LINES_SHOWN), width)
    else:
        from lake.cli.since_option import parsed_since

        start = parsed_since(arguments.since, datetime.now(UTC)).astimezone()
        _print(since(run_dir, parts, f"{start:%Y-%m-%d %H:%M:%S}"), width)
    while arguments.follow:
        _print(follower.new(), width)
        time.sleep(_PAUSE_S)
    return 0


def _of_device(arguments: argparse.Namespace, device: str) -> int:
    """Through the gateway; who follows waits for a device that goes away."""
    from edgewater.text.escaping import escaped
    from lake.cli.since_option import parsed_since

    since_s = parsed_since(arguments.since, datetime.now(UTC)).timestamp() if arguments.since else 0.0
    path, last, away = f"/d/{device}/f/@logs?", "", False
    lines = asked(arguments, path)["log"]
    while True:
        for line in lines:
            last = line["id"]
            if line["at"] >= since_s:
                print(f"{moment(line['at'])}  {device}  {escaped(line['text'])}", flush=True)
        if not arguments.follow:
            return 0
        time.sleep(1)
        try:
            lines, away = asked(arguments, path + last)["log"], False
        except StopError as error:
            if not away:
                print(f"({error})", file=sys.stderr)
            lines, away = [], True


def _print(lines: Iterable[Line], width: int) -> None:
    """The time without its milliseconds, the part, the rest."""
    from edgewater.text.escaping import escaped

    found = False
    for line in lines:
        found = True
        text = line.text[24:] if line.begins else f"  {line.text}"
        print(f"{line.time[:19]:<19}  {line.part:<{width}}  {escaped(text)}")
    if found:
        print(end="", flush=True)
