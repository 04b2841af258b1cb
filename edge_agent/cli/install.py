"""Define `edgewater agent install`, `upgrade`, `uninstall`, `doctor` and `bundle`.

This module only parses options and prints results. The implementation is in `edge_agent/install/`.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.text.plurals import count_of

if TYPE_CHECKING:
    from edge_agent.install.install import InstallOptions
    from edge_agent.install.paths import InstallLayout
    from edge_agent.settings import AgentSettings

__all__ = ["add_install_commands"]

_DEFAULT_TRIAL_S = 120.0
_NEW_SETTINGS_OPTIONS = ("join", "device", "mqtt", "token", "identity", "dir", "spool")
"""Without any of these options, `install` keeps the settings of an earlier installation."""
_UMASK = 0o022
"""The program files must be readable by users other than root. Secrets get stricter permissions of their own."""


def _add_scope_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--user", action="store_true", help="use a per-user installation, which does not need root")
    parser.add_argument(
        "--root", type=Path, default=None, metavar="DIR", help="operate on the system whose root folder is DIR"
    )


def _add_subcommand(
    subcommands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    help: str,
    description: str,
    examples: str,
) -> argparse.ArgumentParser:
    return subcommands.add_parser(
        name,
        help=help,
        description=description,
        epilog=f"examples:\n{examples}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )


def add_install_commands(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    _add_install(subcommands)
    _add_upgrade(subcommands)
    _add_uninstall(subcommands)
    _add_doctor(subcommands)
    _add_bundle(subcommands)


def _add_install(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = _add_subcommand(
        subcommands,
        "install",
        "install the agent as a service that starts at boot",
        "Install the agent as a systemd service, with its own user, settings, certificate and spool.\n"
        "Run it again to repair the installation or add function files; without a broker and a device name, it keeps\n"
        "the settings. A file's header can name packages and other files. `edgewater agent uninstall` removes it all.",
        "  sudo edgewater agent install boiler.py --join 192.168.1.5:8883#TOKEN\n"
        "  sudo edgewater agent install --join 192.168.1.5:8883#TOKEN --accept-deployments\n"
        "  sudo edgewater agent install boiler.py --device pump-7 --mqtt mqtts://broker.example --token TOKEN\n"
        "  edgewater agent install --user --device laptop --mqtt mqtt://10.0.0.5\n",
    )
    parser.add_argument(
        "files",
        nargs="*",
        type=Path,
        metavar="FILE.py",
        help="function files (default: measure this machine, unless it accepts deployments)",
    )

    parser.add_argument("--device", metavar="NAME", help="name of this device (default with --join: the hostname)")
    broker_group = parser.add_mutually_exclusive_group()
    broker_group.add_argument("--mqtt", metavar="URL", help="brokers, mqtts://host:port, separated by commas")
    broker_group.add_argument(
        "--join", metavar="LINE", help="HOST:PORT#TOKEN, as `edgewater up --host 0.0.0.0` prints it"
    )
    parser.add_argument("--token", default="", metavar="TOKEN", help="enrollment token from `edgewater enroll NAME`")

    parser.add_argument(
        "--proxy",
        metavar="URL",
        help="HTTP proxy, http://[user:password@]host:port; '' removes it (default: as before)",
    )
    parser.add_argument(
        "--send-interval-s", metavar="N", help="on a metered link, send this rarely; 0: off (default: as before)"
    )

    parser.add_argument(
        "--identity", type=Path, default=None, metavar="DIR", help="copy the key and certificate from this folder"
    )
    parser.add_argument(
        "--dir",
        type=Path,
        default=None,
        metavar="DIR",
        help="folder of the spool, which holds unsent rows (default: under /var/lib)",
    )
    parser.add_argument("--spool", type=Path, default=None, help=argparse.SUPPRESS)  # This is the former name of --dir.

    deployments_group = parser.add_mutually_exclusive_group()
    deployments_group.add_argument(
        "--accept-deployments", action="store_true", help="run the functions that `edgewater deploy` sends from now on"
    )
    deployments_group.add_argument(
        "--no-accept-deployments", action="store_true", help="take back --accept-deployments"
    )
    upgrades_group = parser.add_mutually_exclusive_group()
    upgrades_group.add_argument(
        "--accept-upgrades", action="store_true", help="also run the agents that `edgewater deploy BUNDLE.pyz` sends"
    )
    upgrades_group.add_argument("--no-accept-upgrades", action="store_true", help="take back --accept-upgrades")

    parser.add_argument("--no-check", action="store_true", help="do not try to load the function files first")
    _add_python_option(parser)
    parser.add_argument("--no-start", action="store_true", help="start it at the next boot, not now")
    parser.add_argument("--dry-run", action="store_true", help="print each step, and do nothing")
    _add_scope_options(parser)
    parser.set_defaults(run=_install)


def _add_python_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--python",
        type=Path,
        default=None,
        metavar="PATH",
        help="Python interpreter (default: /usr/bin/python3, or the current one with --user)",
    )


def _choose_python(chosen: Path | None, system: bool) -> Path:
    if chosen is not None:
        return chosen
    if system:
        return Path("/usr/bin/python3")
    # In a virtual environment, this is the interpreter from which the environment was created.
    return Path(getattr(sys, "_base_executable", sys.executable))


def _choose_opt_in(*, accept: bool, decline: bool) -> bool | None:
    """Return the choice of an --accept option and its --no-accept counterpart, or None if neither was given."""
    if decline:
        return False
    if accept:
        return True
    return None


def _choose_link_settings(arguments: argparse.Namespace, layout: InstallLayout) -> AgentSettings:
    """Return settings with the `proxy` and `send_interval_s` of the options, or else of the previous installation.

    They describe the device's site, so they outlast a change of the broker.
    """
    from edge_agent.install.install import read_installed_settings
    from edge_agent.settings import AgentSettings
    from edgewater.errors import SettingsError
    from edgewater.settings.loading import load_settings

    try:
        installed = read_installed_settings(layout) or AgentSettings()
    except (SettingsError, PermissionError):
        installed = AgentSettings()  # The file is about to be replaced, or this is a dry run without root.

    flags = {
        "proxy": installed.proxy if arguments.proxy is None else arguments.proxy,
        "send_interval_s": arguments.send_interval_s or installed.send_interval_s,
    }
    return load_settings(AgentSettings, "agent", environment={}, flags=flags)


def _install(arguments: argparse.Namespace) -> int:
    from edge_agent.install.install import install_steps, validate_install_options
    from edge_agent.install.paths import system_layout, user_layout
    from edge_agent.install.program_files import running_program
    from edge_agent.install.steps import run_steps
    from edgewater.errors import SettingsError

    if arguments.user and arguments.root is not None:
        raise SettingsError("--root is for an installation of the system; leave out --user")
    if arguments.dir and arguments.spool and arguments.dir != arguments.spool:
        raise SettingsError("--dir and --spool are one option with two values; give it once, as --dir")

    layout = user_layout(os.environ, os.getuid()) if arguments.user else system_layout(arguments.root)
    options = _build_install_options(arguments, layout)
    validate_install_options(options, layout, dry_run=arguments.dry_run)

    os.umask(_UMASK)
    steps = list(install_steps(options, layout, running_program()))
    run_steps(steps, dry_run=arguments.dry_run)

    if not arguments.dry_run:
        _print_install_result(options, layout, is_user=arguments.user)
    return 0


def _build_install_options(arguments: argparse.Namespace, layout: InstallLayout) -> InstallOptions:
    """Combine the command line with the previous installation. Raise SettingsError if they name no broker."""
    from edge_agent.enrollment.join import parse_join_line
    from edge_agent.install.function_files import read_function_files
    from edge_agent.install.install import InstallOptions, read_installed_settings
    from edge_agent.settings import default_device_name
    from edgewater.errors import SettingsError

    joining = None if arguments.join is None else parse_join_line(arguments.join)
    has_new_settings = any(getattr(arguments, name) for name in _NEW_SETTINGS_OPTIONS)
    installed = None if has_new_settings else read_installed_settings(layout)

    if installed is not None:
        arguments.device = installed.device
        arguments.mqtt = installed.mqtt
        arguments.dir = installed.dir
    elif joining is None and not (arguments.device and arguments.mqtt):
        raise SettingsError(
            "no broker specified; give --join, as `edgewater up --host 0.0.0.0` prints it, or --device and --mqtt"
        )
    if joining is not None and arguments.token:
        raise SettingsError("--join has a token of its own; leave out --token")

    link = _choose_link_settings(arguments, layout)
    has_link_option = arguments.proxy is not None or arguments.send_interval_s is not None
    check_functions = not arguments.no_check
    functions = read_function_files(arguments.files, layout.resolve(layout.functions), check_imports=check_functions)

    return InstallOptions(
        device=arguments.device or default_device_name(),
        mqtt=arguments.mqtt if joining is None else str(joining.broker),
        joining=joining,
        spool=arguments.dir or arguments.spool or layout.spool,
        token=arguments.token,
        identity=arguments.identity,
        functions=functions,
        check_functions=check_functions,
        accept_deployments=_choose_opt_in(accept=arguments.accept_deployments, decline=arguments.no_accept_deployments),
        accept_upgrades=_choose_opt_in(accept=arguments.accept_upgrades, decline=arguments.no_accept_upgrades),
        proxy=link.proxy,
        send_interval_s=link.send_interval_s,
        sets_link=has_link_option or bool(link.proxy or link.send_interval_s),
        keep_settings=installed is not None,
        start=not arguments.no_start,
        python=_choose_python(arguments.python, layout.system),
    )


def _print_install_result(options: InstallOptions, layout: InstallLayout, *, is_user: bool) -> None:
    from edge_agent.install.steps import is_systemd_running

    doctor = "`edgewater agent doctor`"
    if is_user:
        doctor += " (add --user)"

    for failure in options.load_failures:
        print(f"warning: {failure}")
    if options.load_failures:
        print(f"installed, but not every file has loaded; see whether the service can load it with {doctor}")
    else:
        print(f"installed; check it with {doctor}")

    if layout.root is None and not is_systemd_running():
        print(f"systemd does not run here: run the ExecStart command of {layout.unit} yourself")


def _add_upgrade(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = _add_subcommand(
        subcommands,
        "upgrade",
        "install another version, and roll back if it does not work",
        "Install another version next to the current one and start it on trial. If it reaches no bridge in time,\n"
        "breaks a function that worked, or exits three times first, the agent rolls back to the previous version\n"
        "automatically, even after a power loss.",
        "  sudo edgewater agent upgrade --to edgewater-0.4.0-aarch64.pyz\n"
        "  sudo python3 edgewater-0.4.0-aarch64.pyz upgrade\n",
    )

    parser.add_argument(
        "--to",
        default="",
        metavar="BUNDLE|WHEEL|VERSION",
        help="a version needs an index of your own in pip's configuration (default: the program that runs this)",
    )
    parser.add_argument(
        "--trial-s",
        type=float,
        default=_DEFAULT_TRIAL_S,
        metavar="N",
        help=f"seconds allowed to reach a bridge and call the functions (default: {_DEFAULT_TRIAL_S:g})",
    )

    parser.add_argument(
        "--no-rollback", action="store_true", help="switch without a trial, even if rolling back would be impossible"
    )
    # This is the former name of --no-rollback.
    parser.add_argument("--no-way-back", dest="no_rollback", action="store_true", help=argparse.SUPPRESS)
    _add_python_option(parser)
    _add_scope_options(parser)
    parser.set_defaults(run=_upgrade)


def _upgrade(arguments: argparse.Namespace) -> int:
    from edge_agent.install.paths import find_installed_layout
    from edge_agent.install.upgrade import open_upgrade_source, upgrade

    layout = find_installed_layout(arguments.user, arguments.root)
    python = _choose_python(arguments.python, layout.system)

    os.umask(_UMASK)
    with open_upgrade_source(arguments.to, layout.resolve(layout.current)) as program:
        return upgrade(layout, program, python, trial_s=arguments.trial_s, rollback=not arguments.no_rollback)


def _add_uninstall(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = _add_subcommand(
        subcommands,
        "uninstall",
        "remove the agent from this device",
        "Stop the agent and remove what `install` created. Unsent rows are deleted only after confirmation.",
        "  sudo edgewater agent uninstall\n  sudo edgewater agent uninstall --keep-data\n",
    )
    parser.add_argument("--keep-data", action="store_true", help="keep the settings, certificate and spool")
    parser.add_argument("--discard", action="store_true", help="delete rows that were not sent, without asking")
    parser.add_argument("--dry-run", action="store_true", help="print each step, and do nothing")
    _add_scope_options(parser)
    parser.set_defaults(run=_uninstall)


def _uninstall(arguments: argparse.Namespace) -> int:
    from edge_agent.install.paths import find_installed_layout
    from edge_agent.install.steps import run_steps
    from edge_agent.install.uninstall import (
        confirm_discard,
        count_unsent,
        find_spool_folder,
        removal_steps,
        restart_agent,
        stop_agent,
    )
    from edgewater.errors import StopError

    layout = find_installed_layout(arguments.user, arguments.root)
    spool = find_spool_folder(layout)
    steps = list(removal_steps(layout, spool, keep_data=arguments.keep_data))
    if arguments.dry_run:
        run_steps(steps, dry_run=True)
        return 0

    # The count of unsent rows is final only once the agent has stopped.
    stop_agent(layout, spool)
    batches, rows = count_unsent(spool)
    if batches and not (arguments.keep_data or arguments.discard):
        try:
            confirm_discard(batches, rows, terminal=sys.stdin is not None and sys.stdin.isatty())
        except (StopError, KeyboardInterrupt, EOFError):
            restart_agent(layout)
            raise

    run_steps(steps, dry_run=False)
    if arguments.keep_data and batches:
        print(f"uninstalled; {count_of(rows, 'unsent row is', 'unsent rows are')} kept in {spool}")
    else:
        print("uninstalled")
    return 0


def _add_doctor(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = _add_subcommand(
        subcommands,
        "doctor",
        "find and fix problems on this device",
        "Check the clock, disk, permissions, DNS, network, TLS, broker, certificate, agent, bridge and spool, and\n"
        "deployments if the device accepts them. The exit status is 1 if any check fails.\n"
        "A running agent is not disturbed.",
        "  sudo edgewater agent doctor\n  edgewater agent doctor --user --json\n",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    _add_scope_options(parser)
    parser.set_defaults(run=_doctor)


def _doctor(arguments: argparse.Namespace) -> int:
    from edge_agent.install.doctor_checks import evaluate_device
    from edge_agent.install.doctor_probes import collect_device_evidence
    from edge_agent.install.paths import find_installed_layout
    from edgewater.text.doctor_findings import format_findings

    layout = find_installed_layout(arguments.user, arguments.root)
    evidence = collect_device_evidence(layout)
    findings = list(evaluate_device(evidence))

    if arguments.json:
        document = [
            {"name": finding.check, "status": finding.status, "evidence": finding.evidence, "mend": finding.fix}
            for finding in findings
        ]
        print(json.dumps({"findings": document}))
    else:
        print("\n".join(format_findings(findings)))
    return 1 if any(finding.status == "fail" for finding in findings) else 0


def _add_bundle(subcommands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = _add_subcommand(
        subcommands,
        "bundle",
        "build a single-file offline installer",
        "Build one file with this version and its dependencies for a platform. Run it on the device with Python:\n"
        "python3 FILE install ..., python3 FILE upgrade.",
        "  edgewater agent bundle --platform aarch64\n  edgewater agent bundle --platform x86_64 --python 3.12\n",
    )
    parser.add_argument(
        "--platform", required=True, choices=("aarch64", "armv7", "x86_64"), help="the device's processor"
    )
    parser.add_argument(
        "--python", default="3.11,3.13", metavar="VERSIONS", help="default: 3.11,3.13 (Debian 12 and 13)"
    )
    parser.add_argument("--out", type=Path, default=Path(), metavar="FILE", help="output file or folder (default: .)")
    parser.set_defaults(run=_bundle)


def _bundle(arguments: argparse.Namespace) -> int:
    from edge_agent.install.bundle import build_bundle
    from edge_agent.install.program_files import running_program

    versions = tuple(part.strip() for part in arguments.python.split(","))
    bundle_path = build_bundle(running_program(), arguments.platform, versions, arguments.out)
    print(
        f"{bundle_path}  {bundle_path.stat().st_size / 1e6:.1f} MB\n"
        f"on the device: sudo python3 {bundle_path.name} install --device NAME --mqtt URL"
    )
    return 0
