"""Define `edgewater agent run` and register the other `edgewater agent` subcommands."""

from __future__ import annotations

import argparse
import os
import sys
from dataclasses import replace
from pathlib import Path

from edge_agent.install.launch import LAUNCH_VARIABLE, record_clean_stop
from edge_agent.settings import AgentSettings
from edgewater.errors import SettingsError
from edgewater.settings.loading import add_options, flags_from, load_settings
from edgewater.system.processes.container import prepare_volume
from edgewater.system.processes.stop_signals import exit_on_sigterm

from .enroll import add_identity_commands
from .install import add_install_command
from .maintenance import add_maintenance_commands
from .replay import add_replay_command
from .spool import add_spool_command


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add `run`, `replay`, `spool`, `enroll`, `renew` and the installation subcommands."""
    subcommands = parser.add_subparsers(metavar="SUBCOMMAND", required=True)
    run = subcommands.add_parser(
        "run",
        help="run functions on this device and send their readings",
        description="Run functions on this device, each in its own process, and send their readings. "
        "Without files, run the built-in function `host`, which measures this machine. Exit status: 0 on success, 1 "
        "on a fatal error, 3 if batches remain after --once or --drain-timeout-s (they are sent at the next start).",
        epilog="examples:\n  edgewater agent run boiler.py --join 192.168.1.5:8883#TOKEN\n"
        "  edgewater agent run boiler.py --device pump-7 --mqtt mqtt://10.0.0.5\n"
        "  edgewater agent run tank.py --once --send-interval-s 3600 --join 192.168.1.5:8883#TOKEN\n"
        "  edgewater agent run --config edgewater.toml\n",
    )
    run.add_argument("files", nargs="*", metavar="FILE.py", help="function files")
    run.add_argument("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [agent]")
    run.add_argument(
        "--once", action="store_true", help="call each timer once, send the rows and exit, for a device that sleeps"
    )
    add_options(run, AgentSettings)
    run.set_defaults(run=_run_agent)
    add_replay_command(subcommands)
    add_spool_command(subcommands)
    add_identity_commands(subcommands)
    add_install_command(subcommands)
    add_maintenance_commands(subcommands)


def _run_agent(arguments: argparse.Namespace) -> int:
    launch = os.environ.pop(LAUNCH_VARIABLE, "")
    settings = load_settings(
        AgentSettings,
        "agent",
        file=arguments.config,
        flags=flags_from(arguments, AgentSettings),
        # The file may be written for a newer agent, and the device must still be able to fall back to this one.
        on_unknown=_warn_of_unknown_setting if launch else None,
    )
    from edge_agent.agent import EXIT_FAILED, EXIT_NOT_DRAINED, EXIT_OK, Agent
    from edge_agent.exit_reports import reporting_exit

    if arguments.once:
        if settings.accept_deployments:
            raise SettingsError(
                "--once cannot accept deployments, because a trial needs a running agent; leave one out"
            )
        settings = replace(settings, calls="off")  # A gateway must not choose a device that is about to sleep.
    # With a drain timeout, status 0 says that the spool is empty, which is unknown before the agent has started.
    with exit_on_sigterm(EXIT_NOT_DRAINED if settings.drain_timeout_s or arguments.once else EXIT_OK):
        prepare_volume(settings.dir)
        if settings.join:
            from edge_agent.enrollment.join import resolve_join_setting
            from edge_agent.functions.loader import check_syntax

            if not settings.accept_deployments:
                for file in arguments.files:
                    check_syntax(Path(file))
            settings = resolve_join_setting(settings)
        with reporting_exit(settings):
            exit_status = Agent(settings, arguments.files, once=arguments.once, launch=launch).run()
        if launch and exit_status != EXIT_FAILED:
            record_clean_stop(Path(settings.run_dir))
        return exit_status


def _warn_of_unknown_setting(error: SettingsError) -> None:
    print(f"edgewater: warning: {error}; this version runs without it", file=sys.stderr)
