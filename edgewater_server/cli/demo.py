"""The arguments of `edgewater demo`. The demos themselves are in `edgewater_server/operations/demo/`."""

import argparse
from pathlib import Path

from edgewater.cli.parser import make_duration_type
from edgewater.install_advice import advise_install
from edgewater.system.processes.stop_signals import interrupt_on_stop_signals


def add_demo_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater demo` to its parser."""
    parser.description = (
        "Starts the whole embedded stack and an agent on this machine, shows the flow of readings for a while, "
        "then proves that each accepted row is in the lake exactly once. "
        f"With --plant, it runs a simulated plant with a dashboard instead. Needs: {advise_install('all')}."
    )
    parser.epilog = (
        "examples:\n"
        "  edgewater demo --plant                         a simulated plant, until Ctrl-C\n"
        "  edgewater demo                                 for 30 seconds, in a temporary directory\n"
        "  edgewater demo --keep-running --dir demo-data  until Ctrl-C; the data stays in demo-data\n"
    )
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument(
        "--plant", action="store_true", help="run three simulated ovens with a job, an alarm and a dashboard"
    )
    kind.add_argument(
        "--seconds", type=make_duration_type("5s", "1h"), default=30.0, help="how long to measure (default: 30)"
    )
    parser.add_argument(
        "--dir",
        type=Path,
        default=None,
        help="data directory (default: a new temporary one); with --plant, a folder (default: edgewater-plant)",
    )
    parser.add_argument("--keep-running", action="store_true", help="run until Ctrl-C instead of --seconds")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if arguments.plant:
        from edgewater_server.operations.demo.plant import PLANT_FOLDER, run_plant

        return run_plant(arguments.dir or PLANT_FOLDER)
    from edgewater_server.operations.demo.run import Demo

    interrupt_on_stop_signals()
    return Demo(arguments.dir, None if arguments.keep_running else arguments.seconds).run()
