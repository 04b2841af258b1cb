"""The command `edgewater login`. It is in this package because the CA's client is."""

from __future__ import annotations

import argparse
import sys

from edgewater.cli.login_folder import CONTROLLER_URL, get_login_folder
from edgewater.errors import StopError
from edgewater.system.clock import format_utc_minute
from edgewater.text.escaping import escape_text

_EXAMPLES = """\
examples:
  edgewater login 192.168.1.5:8444#AbC   as `edgewater enroll user:NAME` prints it on the server
  edgewater login                        show the present login
"""


def add_login_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater login` to its parser."""
    parser.description = (
        "Obtains a certificate for deploying from this machine, and keeps it in ~/.config/edgewater/login. It replaces "
        "an earlier login, and is renewed as you use it. On the server itself, no login is needed."
    )
    parser.epilog = _EXAMPLES
    parser.add_argument("token", nargs="?", metavar="HOST:PORT#TOKEN", help="the login token, or - for standard input")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edge_agent.enrollment.login import redeem_login_token, renew_login
    from edgewater.tls.identity import read_certificate_info
    from edgewater.tls.identity_files import replace_file

    folder = get_login_folder()
    if arguments.token is not None:
        text = sys.stdin.read(10_000) if arguments.token == "-" else arguments.token  # noqa: S105 - means stdin
        address, _ = redeem_login_token(text, folder)
        replace_file(folder / CONTROLLER_URL, f"https://{address}\n")
    elif (folder / CONTROLLER_URL).is_file():
        renew_login(folder)
    else:
        raise StopError("you have not logged in; run the line that `edgewater enroll user:NAME` prints on the server")
    holder = read_certificate_info(folder)
    url = (folder / CONTROLLER_URL).read_text("utf-8", "replace").strip()
    print(escape_text(f"logged in to {url} as {holder.name}, until {format_utc_minute(holder.until_s)}"))
    return 0
