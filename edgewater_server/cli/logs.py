"""The command `edgewater logs`, which merges the logs of a stack's services in time order, or shows a device's log.

Limits: LINES_SHOWN lines are printed without `--since`. Memory holds one line per service.
"""

import argparse
import functools
import sys
import time
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import RetryError, StopError, quote_value
from edgewater.protocol.names import check_device
from edgewater.settings.project import find_settings_file
from edgewater_server.cli.gateway import add_gateway_options, fetch_from_gateway, format_local_time
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from lake.cli.time_options import TIME_FORMATS
from lake.query.timestamps import is_local_time, parse_time_option

if TYPE_CHECKING:
    from edgewater_server.status.service_logs import ServiceLogLine

LINES_SHOWN = 200
_POLL_INTERVAL_S = 0.3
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
        f"Shows the logs of the stack's services, merged in time order: the last {LINES_SHOWN} lines, or all lines "
        "since a given time. The lines' times are in this machine's time zone."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "parts", nargs="*", metavar="SERVICE", help="only these services, as named by `edgewater status`; or one device"
    )
    add_gateway_options(parser)
    parser.add_argument("-f", "--follow", action="store_true", help="keep printing new lines until Ctrl-C")
    parser.add_argument("--since", metavar="TIME", help=f"the start: {TIME_FORMATS}")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.status.service_logs import (
        ServiceLogFollower,
        list_logged_services,
        read_last_lines,
        read_lines_since,
    )

    run_dir = arguments.dir / "run"
    available = list_logged_services(run_dir)
    device_error = ""
    if len(arguments.parts) == 1 and arguments.parts[0] not in available:
        try:
            return _print_device_log(arguments, check_device(arguments.parts[0]))
        except StopError as error:
            if arguments.gateway or _is_remote(arguments):
                raise
            device_error = f"; trying it as a device failed too: {error}"
    if not available and _is_remote(arguments):
        raise StopError("with a login, name one device: edgewater logs DEVICE; the services' logs are on the server")
    if not available:
        raise StopError(
            f"there are no logs in {run_dir}; start a stack: edgewater up --dir {arguments.dir}"
            + ("; for a device's log from another machine, use `edgewater login`" if device_error else "")
        )
    for service in arguments.parts:
        if service not in available:
            raise StopError(
                f"there is no log of a service {quote_value(service)}; there are {', '.join(available)}{device_error}"
            )
    services = arguments.parts or available
    width = max(map(len, services))
    follower = ServiceLogFollower(run_dir, arguments.parts)
    if arguments.since is None:
        _print_lines(read_last_lines(run_dir, services, LINES_SHOWN), width)
    else:
        start = _parse_since(arguments).astimezone()
        _print_lines(read_lines_since(run_dir, services, f"{start:%Y-%m-%d %H:%M:%S}"), width)
    while arguments.follow:
        _print_lines(follower.poll(), width)
        time.sleep(_POLL_INTERVAL_S)
    return 0


def _parse_since(arguments: argparse.Namespace) -> datetime:
    # An age needs no zone, and must work when the logs are read because the lake or the settings are damaged.
    timezone = _find_zone(arguments.dir) if is_local_time(arguments.since) else "UTC"
    return parse_time_option(arguments.since, datetime.now(UTC), timezone)


def _find_zone(directory: Path) -> str:
    from lake.commits import open_commits
    from lake.project_zone import find_timezone
    from lake.stores.location import locate_lake

    settings_file = find_settings_file(None, directory)
    location = locate_lake(directory)
    if location is None:
        return find_timezone(None, settings_file)
    with open_commits(location) as lake:
        return find_timezone(lake, settings_file)


def _print_device_log(arguments: argparse.Namespace, device: str) -> int:
    """Print a device's log. With `--follow`, keep polling while the device is offline."""
    from edgewater.text.escaping import escape_text

    since_s = _parse_since(arguments).timestamp() if arguments.since else 0.0
    fetch_lines = _choose_log_source(arguments, device)
    last_id = ""
    is_offline = False
    lines = fetch_lines("")
    while True:
        for line in lines:
            last_id = line["id"]
            if line["at"] >= since_s:
                print(f"{format_local_time(line['at'])}  {device}  {escape_text(line['text'])}", flush=True)
        if not arguments.follow:
            return 0
        time.sleep(1)
        try:
            lines = fetch_lines(last_id)
            is_offline = False
        except (StopError, RetryError) as error:
            if not is_offline:
                print(f"({error})", file=sys.stderr)
            lines = []
            is_offline = True


def _is_remote(arguments: argparse.Namespace) -> bool:
    """Return True if there is no stack here, and the user has logged in to a controller."""
    from edgewater.cli.login_folder import CONTROLLER_URL, get_login_folder

    is_local = arguments.gateway or arguments.dir != DIRECTORY_DEFAULT or (arguments.dir / "run").is_dir()
    return not is_local and (get_login_folder() / CONTROLLER_URL).is_file()


def _choose_log_source(arguments: argparse.Namespace, device: str) -> Callable[[str], list[dict[str, Any]]]:
    """Return a function that fetches the lines after a given id, from the gateway or through the controller."""
    if _is_remote(arguments):
        from edgewater_server.cli.controller_options import connect

        return functools.partial(connect(argparse.Namespace(dir=None)).get_logs, device)
    return lambda after: list(fetch_from_gateway(arguments, f"/d/{device}/f/@logs?{after}")["log"])


def _print_lines(lines: Iterable[ServiceLogLine], width: int) -> None:
    """Print each line as its time (without milliseconds), its service and its message."""
    from edgewater.text.escaping import escape_text

    has_printed = False
    for line in lines:
        has_printed = True
        text = line.text[24:] if line.begins else f"  {line.text}"
        print(f"{line.time[:19]:<19}  {line.part:<{width}}  {escape_text(text)}")
    if has_printed:
        print(end="", flush=True)
