"""The command `edgewater controller run`."""

import argparse
import dataclasses
import importlib.util
from pathlib import Path

from edgewater.errors import StopError
from edgewater.install_advice import advise_install
from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.settings.project import DATA_DIRECTORY
from edgewater_server.fleet.controller.settings import ControllerSettings
from stream_jobs.shared_status.sharing import find_status_log, share_status

_EXAMPLES = """\
examples:
  edgewater controller run --identity controller --mqtt mqtts://a,mqtts://b --lake /srv/lake --host 0.0.0.0
"""


def add_controller_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater controller` to its parser."""
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    run = commands.add_parser(
        "run",
        help="run the controller until Ctrl-C",
        description="Holds the desired state of all devices, and rolls out what `edgewater deploy` sends it. Run one "
        f"for a fleet; `up` includes it when it is open to other machines. Needs: {advise_install('all')}.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog=_EXAMPLES,
    )
    run.add_argument("--config", type=Path, metavar="FILE.toml", help="settings file: [controller]")
    add_options(run, ControllerSettings)
    run.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    flags = flags_from(arguments, ControllerSettings)
    settings = load_settings(ControllerSettings, "controller", file=arguments.config, flags=flags)
    if missing := [name for name in ("uvicorn", "cryptography", "duckdb") if importlib.util.find_spec(name) is None]:
        raise StopError(f"the controller needs {', '.join(missing)}, not installed: {advise_install('all')}")
    from edgewater_server.fleet.controller.service import run_controller
    from lake.stores.location import locate_lake

    if flags["lake"] is None and settings.lake == ControllerSettings.lake:
        settings = dataclasses.replace(settings, lake=locate_lake(DATA_DIRECTORY) or settings.lake)
    with share_status(find_status_log(arguments.config)):
        return run_controller(settings, lambda url: print(f"controller {url}   (Ctrl-C ends)", flush=True))
