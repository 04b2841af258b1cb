"""Find the snapshot that `edgewater query` reads, in a local lake or through a console.

There is no option for the password, because other users of the machine can see a command line.
"""

import argparse
import os
import sys
from typing import TYPE_CHECKING

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file
from lake.cli.shared_options import open_selected_commits

if TYPE_CHECKING:
    from lake.snapshot import Snapshot

_SNAPSHOT_KEPT_S = 180.0
"""Enough for the query and for looking up its units. A script's many commands should not displace notebooks."""


def add_sign_in_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--user",
        metavar="NAME",
        help="the console's user, whose password is in EDGEWATER_PASSWORD or asked for; default: EDGEWATER_USER",
    )
    parser.add_argument(
        "--ca",
        metavar="FILE",
        help="the CA of the console's certificate, such as a copy of its authorities.pem; default: EDGEWATER_CA, "
        "otherwise this machine's CAs",
    )


def take_selected_snapshot(arguments: argparse.Namespace) -> Snapshot:
    """Return the snapshot that `--dir` and `--at` select, in the zone of `--timezone` or else the project's."""
    from lake.handle import Lake
    from lake.stores.location import is_console_url

    if is_console_url(arguments.dir or ""):
        return _take_remote_snapshot(arguments)
    if arguments.user or arguments.ca:
        raise StopError("--user and --ca are only for a console; give its address with --dir https://HOST:PORT")
    lake = Lake(open_selected_commits(arguments), arguments.timezone, find_settings_file(None, arguments.dir))
    return lake.snapshot(arguments.at)


def _take_remote_snapshot(arguments: argparse.Namespace) -> Snapshot:
    from lake.remote.address import PASSWORD_VARIABLE, USER_VARIABLE, parse_address
    from lake.remote.api import RemoteLake

    user = arguments.user or os.environ.get(USER_VARIABLE)
    password = None
    if user and not os.environ.get(PASSWORD_VARIABLE) and sys.stdin.isatty():
        from getpass import getpass

        password = getpass(f"password for {user}: ")
    lake = RemoteLake(parse_address(arguments.dir, user, password, arguments.ca, os.environ), arguments.timezone)
    return lake.snapshot(arguments.at, keep_s=_SNAPSHOT_KEPT_S)
