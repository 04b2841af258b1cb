"""The commands `edgewater devices replace` and `edgewater devices remove`, which keep a device's name and history.

Guarantees: both change nothing without a confirmation or `--yes`. They revoke first, and can be repeated after an
interruption.
"""

import argparse
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.errors import RejectError, StopError
from edgewater.protocol.names import check_device_or_child, get_gateway
from edgewater.system.clock import format_utc_minute
from edgewater.text.plurals import count_of
from edgewater_server.cli.device_registry import add_subcommand, check_devices_exist
from edgewater_server.status.reader import observe_stack, open_stack_lake
from edgewater_server.status.topic_source import find_cluster, follow_cluster
from lake.devices.expectation import RETIRED, is_retired
from stream_jobs.cluster.hosts import require_first_host

from .ca_hosts import report_outdated_hosts

if TYPE_CHECKING:
    from edgewater_server.fleet.ca.authority import CertificateAuthority
    from edgewater_server.status.report_types import DeviceStats
    from lake.commits import Commits


def add_lifecycle_commands(commands: Any) -> None:
    """Add `replace` and `remove` to the subcommands of `edgewater devices`."""
    replace = add_subcommand(
        commands,
        "replace",
        _replace,
        "revoke a device's certificate, and print the command with which new hardware takes over its name",
        "  edgewater devices replace pump-7\n",
    )
    remove = add_subcommand(
        commands,
        "remove",
        _remove,
        "retire a device: revoke its certificate or password and end its alarms, but keep its rows",
        "  edgewater devices remove pump-7\n",
    )

    for parser in (replace, remove):
        parser.add_argument("device", help="the device's id")
        parser.add_argument("--ca", type=Path, metavar="DIR", help="the CA's directory (default: that of the stack)")
        add_yes_option(parser)


def _remove(arguments: argparse.Namespace) -> int:
    from edgewater_server.status.expectations import change_registry

    require_first_host(arguments.dir)
    device = check_device_or_child(arguments.device)
    gateway = get_gateway(device)
    authority = None if gateway else _open_authority(arguments)
    with open_stack_lake(arguments.dir) as lake:
        _confirm_revocation(arguments, lake, authority, f"Retire {device}?")
        if gateway:
            print(f"{device} has no certificate. Make the function on {gateway} stop reporting it.")
        elif authority is None:
            print(f"There is no CA in {arguments.dir}. If you run one elsewhere: edgewater ca revoke {device}")
        is_complete = authority is None or _revoke(authority, device)
        change_registry(arguments.dir, lake, {device: {"expected": RETIRED}})
    print(f"Retired {device}: its alarms end, and it gets no deployments. Its rows stay.")
    return 0 if is_complete else 1


def _replace(arguments: argparse.Namespace) -> int:
    from edgewater_server.console.access.device_moves import describe_replacement
    from edgewater_server.status.expectations import change_registry
    from lake.devices.registry import read_registry

    require_first_host(arguments.dir)
    device = check_device_or_child(arguments.device)
    if gateway := get_gateway(device):
        raise RejectError(
            f"{device} is a child of {gateway}, and has no certificate to replace. New hardware takes over its name "
            f"when {gateway} reports it under that name. If it is retired: edgewater devices set {device} expected=yes"
        )
    authority = _open_authority(arguments)
    if authority is None or not authority.store.setting("url"):
        raise StopError(
            f"no CA has served in {arguments.ca or arguments.dir}. Name its directory with --ca; without certificates, "
            f"stop the old machine and start the new one with --device {device}"
        )
    if device in authority.reserved_names():
        raise StopError(
            f"{device} has no certificate to replace. If it has a password: edgewater enroll {device} --password"
        )
    with open_stack_lake(arguments.dir) as lake:
        for warning in describe_replacement(arguments.dir, lake.snapshot(), device):
            print(f"warning: {warning}", file=sys.stderr)
        _confirm_revocation(arguments, lake, authority, f"Lock out the present hardware of {device}?")
        is_complete = _revoke(authority, device)
        entry = read_registry(lake.snapshot(), device).get(device)
        if entry is not None and is_retired(entry.values):
            change_registry(arguments.dir, lake, {device: {"expected": "yes"}})
            print(f"{device} is not retired any more.")

    _print_replacement_commands(authority, device)
    return 0 if is_complete else 1


def _print_replacement_commands(authority: CertificateAuthority, device: str) -> None:
    from edgewater_server.fleet.ca.install_line import introduce_install_line
    from edgewater_server.fleet.ca.join_token import (
        JOIN_TOKEN_LIFE_S,
        format_device_install_line,
        format_replacement_command,
    )

    now_s = int(time.time())
    token = authority.create_token(device, (), authority.store.setting("url"), JOIN_TOKEN_LIFE_S, now_s)
    print(f"Run this on the new hardware, once, until {format_utc_minute(now_s + JOIN_TOKEN_LIFE_S)}:")
    print(f"  {format_replacement_command(authority, device, token)}")
    print("Add its function files, or --accept-deployments --accept-upgrades.", flush=True)

    # Scripts take the token from standard output, so it must be there only once.
    if install_line := format_device_install_line(authority, device, token):
        print("\nHardware that does not have Edgewater yet needs the install command instead.", file=sys.stderr)
        print(introduce_install_line(install_line), file=sys.stderr)


def _open_authority(arguments: argparse.Namespace) -> CertificateAuthority | None:
    from edgewater_server.fleet.ca.database import DATABASE

    if arguments.ca is None and not (arguments.dir / "ca" / DATABASE).exists():
        return None
    from edgewater_server.fleet.ca.authority import CertificateAuthority

    return CertificateAuthority(arguments.ca or arguments.dir / "ca")


def collect_live_devices(directory: Path) -> dict[str, DeviceStats]:
    """Return the devices that the bridges and mappings of a stack or cluster list. A bare lake has none."""
    from edgewater_server.status.device_stats import collect_all_devices

    cluster = find_cluster(directory, None)
    if cluster is None and not (directory / "run").is_dir():
        return {}
    with follow_cluster(directory, cluster, reads_registry=False):
        return collect_all_devices(observe_stack(directory))


def _confirm_revocation(
    arguments: argparse.Namespace, lake: Commits, authority: CertificateAuthority | None, question: str
) -> None:
    """Raise RejectError for an unknown device. Otherwise warn of its unsent rows, and ask."""
    device = arguments.device
    live_devices = collect_live_devices(arguments.dir)
    live = live_devices.get(device)
    if live is None and not (
        authority and (authority.store.certificates(device) or device in authority.reserved_names())
    ):
        check_devices_exist(arguments.dir, lake, {device: ""}, new=False, advice="`edgewater devices` lists all")
    if children := sum(get_gateway(name) == device for name in live_devices):
        print(f"{device} is the gateway of {count_of(children, 'child', 'children')}, to which this applies too.")
    if live is not None and live["backlog_batches"]:
        batches = count_of(live["backlog_batches"], "batch", "batches")
        print(f"At its last report, {device} had not sent {batches}. It cannot send anything once it is revoked.")
    confirm(question, arguments.yes)


def _revoke(authority: CertificateAuthority, device: str) -> bool:
    """Revoke whatever admits the device. Return False if a server on this machine could not be told."""
    from edgewater_server.fleet.ca.local_certificates import CertificateFolders
    from edgewater_server.fleet.ca.sensor_passwords import PASSWORDS, remove_sensor

    now_s = int(time.time())
    if remove_sensor(authority.directory / PASSWORDS, device):
        print(f"Revoked the password of {device}.")
    if count := authority.revoke(device, now_s, missing_ok=True):
        print(f"Revoked {count_of(count, 'certificate')} of {device}, and the join commands, since it may know one.")
    problems = CertificateFolders(authority).refresh(now_s)
    for problem in problems:
        print(problem, file=sys.stderr)
    report_outdated_hosts(authority)
    return not problems
