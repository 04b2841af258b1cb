"""The options and the output that the commands for deployments share, and their connection to the controller."""

import argparse
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.cli.parser import make_duration_type
from edgewater.errors import StopError
from edgewater.text.escaping import escape_text
from edgewater.text.tables import align_columns
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT

if TYPE_CHECKING:
    from edgewater_server.fleet.controller.client import ControllerClient


def add_subcommand(
    commands: Any, name: str, run: Callable[[argparse.Namespace], int], summary: str, examples: str, named: bool = True
) -> argparse.ArgumentParser:
    """Add a subcommand that takes `--dir` and, if `named`, a deployment's name. Return its parser."""
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=summary, description=f"{summary[0].upper()}{summary[1:]}.", epilog=f"examples:\n{examples}"
    )
    if named:
        parser.add_argument("name", type=_strip_suffix, help="the deployment: its file's name without .py")
    add_dir_option(parser)
    parser.set_defaults(run=run)
    return parser


def _strip_suffix(name: str) -> str:
    return name.removesuffix(".py")


def add_dir_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dir", type=Path, help=f"the stack's directory (default: {DIRECTORY_DEFAULT}, or else use `edgewater login`)"
    )


def add_json_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")


def add_rollout_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of a command that starts a rollout."""
    parser.add_argument("--dry-run", action="store_true", help="list the devices, and change nothing")
    speed = parser.add_mutually_exclusive_group()
    speed.add_argument(
        "--trial",
        type=make_duration_type("1s", "24h", default_unit=""),
        metavar="TIME",
        help="how long each device tries the change (default: 2min)",
    )
    speed.add_argument("--now", action="store_true", help="skip stages and trial; only check that the file loads")
    parser.add_argument("--allow-silent", action="store_true", help="do not roll back because rows stop coming")
    parser.add_argument(
        "--allow-changed-values",
        action="store_true",
        help="do not stop because values change their type, are left out or become dead letters",
    )


def get_rollout_options(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the fields of a `Change` request."""
    return {
        "now": arguments.now,
        "trial_s": arguments.trial,
        "allow_silent": arguments.allow_silent,
        "allow_changed_values": arguments.allow_changed_values,
        "dry_run": arguments.dry_run,
    }


def connect(arguments: argparse.Namespace) -> ControllerClient:
    """Return a client for the controller of the stack in `--dir`, or of the login, which is renewed if that is due."""
    from edgewater.cli.login_folder import get_login_folder
    from edgewater.system.processes.own_command import edgewater_command
    from edgewater_server.fleet.controller.client import find_controller
    from stream_jobs.cluster.hosts import require_first_host

    directory = arguments.dir or DIRECTORY_DEFAULT
    try:
        client = find_controller(directory)
    except StopError:
        require_first_host(directory)  # The `up` of a further host has no controller, however it is started.
        raise
    if client.identity != get_login_folder():
        return client
    if arguments.dir:
        require_first_host(directory)
        raise StopError(f"no controller runs in {arguments.dir}; check the path, or omit --dir to use your login")
    # The CA's client belongs to the agent, which the server's packages do not import.
    if subprocess.run(edgewater_command("login"), stdout=subprocess.DEVNULL, check=False).returncode != 0:
        raise StopError(
            "your login cannot be used; run the line that `edgewater enroll user:NAME` prints on the server"
        )
    return find_controller(DIRECTORY_DEFAULT)


def print_line(text: str) -> None:
    """Print a line at once, escaped because it may quote a device."""
    print(escape_text(text), flush=True)


def print_rows(rows: Sequence[Sequence[str]]) -> None:
    """Print aligned and escaped columns. Nothing is truncated, because the last column may be an error message."""
    print("\n".join(align_columns([[escape_text(cell) for cell in row] for row in rows])))


def print_json(items: Iterable[object]) -> None:
    """Print one JSON object per line, in ASCII, so that no text from a device can control the terminal."""
    import json

    import msgspec

    sys.stdout.writelines(json.dumps(msgspec.to_builtins(item), separators=(",", ":")) + "\n" for item in items)
