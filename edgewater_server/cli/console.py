"""`edgewater console`: the console of a folder, alone; `edgewater up` has it as one of its parts. And who may sign in.

**Bounds**: see edgewater_server/console/service.py and users.py.
"""

from __future__ import annotations

import argparse
import importlib.util
import sys
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from edgewater.system.durable_folders import make_folder
from edgewater.system.listen_addresses import is_loopback
from edgewater_server.console.users import ROLES, remove_user, set_password
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

__all__ = ["add_console_command"]

_EXAMPLES = """\
examples:
  edgewater console
  edgewater console --dir site-7 --port 0
  edgewater console password anna --role look
  edgewater console password anna < password.txt
  edgewater console revoke anna
"""


def add_console_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater console` to its parser."""
    parser.description = (
        "Serves the web console of a stack's directory until Ctrl-C: how it is, its devices, charts, and SQL. "
        "`edgewater up` does so by itself; this is for a directory whose stack does not run. `password NAME` lets "
        "somebody sign in, `revoke NAME` does so no more. Needs: pip install 'edgewater[console]'."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "what",
        nargs="?",
        choices=("password", "revoke"),
        metavar="password|revoke",
        help="give NAME a password, asked for or read from standard input; or take it away. Either signs NAME out",
    )
    parser.add_argument("name", nargs="?", default="", metavar="NAME", help="who signs in")
    parser.add_argument(
        "--role",
        choices=ROLES,
        default="",
        metavar="ROLE",
        help="with password: look (and ask), or change (default: as before; change for a new name)",
    )
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument(
        "--host",
        default="127.0.0.1",
        metavar="ADDRESS",
        help="address to listen at, for other machines once somebody has a password (default: %(default)s)",
    )
    parser.add_argument(
        "--port", type=int, choices=range(65536), default=8088, metavar="PORT", help="0: any (default: %(default)s)"
    )
    parser.add_argument("--run-dir", type=Path, default=None, metavar="DIR", help="directory for the status file")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if arguments.what:
        return _change(arguments)
    if not arguments.dir.is_dir():
        raise StopError(f"the directory {arguments.dir} does not exist; --dir names another")
    missing = [name for name in ("starlette", "uvicorn") if importlib.util.find_spec(name) is None]
    if missing:
        raise StopError(f"the console needs {', '.join(missing)}, not installed: pip install 'edgewater[console]'")
    from edgewater_server.console.addresses import how_to_open
    from edgewater_server.console.service import run

    def ready(url: str) -> None:
        only = "" if is_loopback(arguments.host) or url.startswith("https") else f"{how_to_open(arguments.dir)}; "
        print(f"console {url}   ({only}Ctrl-C ends)", flush=True)

    return run(arguments.dir, arguments.host, arguments.port, arguments.run_dir, ready)


def _change(arguments: argparse.Namespace) -> int:
    """Who may sign in."""
    name = arguments.name
    if not name:
        raise SettingsError(f"whose password? edgewater console {arguments.what} NAME")
    if arguments.what == "revoke":
        remove_user(arguments.dir, name)
        print(f"{name} has no password any more")
        return 0
    make_folder(arguments.dir)
    user = set_password(arguments.dir, name, _password(name), arguments.role)
    print(f"{name} may {'look' if user.role == 'look' else 'look and change'}, and signs in with the new password")
    return 0


def _password(name: str) -> str:
    """Asked for twice, or the first line of what a script gives."""
    if not sys.stdin.isatty():
        return sys.stdin.readline().rstrip("\r\n")
    from getpass import getpass

    password = getpass(f"new password of {name}: ")
    if getpass("once more: ") != password:
        raise SettingsError("these were two different passwords; nothing has changed")
    return password
