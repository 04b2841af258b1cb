"""The command `edgewater deployments`, which shows deployments, and pauses, rolls back or removes them."""

import argparse
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from edgewater.system.clock import format_utc_minute
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from lake.devices.selector import SELECTOR_HELP

from .controller_options import (
    add_json_option,
    add_subcommand,
    connect,
    print_json,
    print_line,
    print_rows,
)

if TYPE_CHECKING:
    from edgewater_server.fleet.controller.api_types import DeploymentStatus, DeviceDeployment, RolloutStatus

_ALIKE_SHOWN_MAX = 10
"""If more devices than this run the same revision without a problem, they share a line."""


def add_deployments_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater deployments` to its parser."""
    parser.description = "Shows and controls the functions that `edgewater deploy` has sent to devices."
    commands = parser.add_subparsers(dest="deployments_command", required=True)

    def add(
        name: str, run: Callable[[argparse.Namespace], int], summary: str, *examples: str
    ) -> argparse.ArgumentParser:
        lines = "".join(f"  edgewater deployments {name} {example}".rstrip() + "\n" for example in examples)
        return add_subcommand(commands, name, run, summary, lines, named=name != "list")

    add_json_option(add("list", _list, "list the deployments with their rollouts", ""))
    add_json_option(add("status", _status, "show the desired and the reported revision of each device", "boiler"))
    add_json_option(add("history", _history, "list the revisions: who changed what, and how it ended", "boiler"))
    rollback = add(
        "rollback", _roll_back, "return all devices at once to an earlier code and configuration", "boiler", "boiler 4"
    )
    rollback.add_argument("revision", nargs="?", type=int, help="the revision (default: undo the last rollout)")
    add("pause", _pause, "give the revisions that are being rolled out to no further device", "boiler")
    add("resume", _resume, "continue a paused rollout, and follow it", "boiler")
    remove = add("remove", _remove, "stop the functions on devices; their rows stay", "boiler --from pump-8")
    remove.add_argument("--from", dest="targets", required=True, metavar="TARGETS", help=SELECTOR_HELP)


def _list(arguments: argparse.Namespace) -> int:
    client = connect(arguments)
    deployments = client.list_deployments()
    if arguments.json:
        print_json(deployments)
    elif not deployments:
        online = sum(device.online for device in client.list_targets("any", "all"))
        print_line(f"nothing is deployed; `edgewater deploy FILE.py --to all` would reach {count_of(online, 'device')}")
    else:
        rows = [["NAME", "REVISION", "DEVICES", "LAST ROLLOUT"]]
        for status in deployments:
            states = ", ".join(f"{count:,} {state}" for state, count in status.states.items() if count)
            rollouts = "; ".join(map(_describe, (status.rollout, *status.other_rollouts)))
            rows.append([status.name, _format_revision(status.revision), states or "-", rollouts])
        print_rows(rows)
    return 0


def _format_revision(revision: int | None) -> str:
    return "-" if revision is None else str(revision)


def _describe(rollout: RolloutStatus) -> str:
    is_staged = rollout.stages and rollout.state in ("running", "paused")
    stage = f" in stage {len(rollout.stages)}/{rollout.stage_count}" if is_staged else ""
    separator = ", " if rollout.state == "complete" else ": "
    return separator.join(filter(None, (f"revision {rollout.revision} {rollout.state}{stage}", rollout.reason)))


def _status(arguments: argparse.Namespace) -> int:
    status = connect(arguments).get_deployment(arguments.name)
    if arguments.json:
        print_json([status])
    else:
        _print_status(status, time.time())
    return 0


def _print_status(status: DeploymentStatus, now_s: float) -> None:
    from edgewater.protocol.releases import release_version

    print_line(f"{status.name}: {_describe(status.rollout)}")
    if status.rollout.failure:
        print_line(f"first failure: {status.rollout.failure}")
    for other in status.other_rollouts:
        print_line(f"also {_describe(other)}")
    for target in status.targets:
        change = f"version {release_version(target.release)} to" if target.release else "removed from"
        print_line(f"{change} {target.to}")
    rows = [["DEVICE", "DESIRED", "REPORTED", "STATE"]]
    alike: dict[tuple[str, ...], list[str]] = {}
    for device in status.devices:
        cells = (_format_revision(device.desired), _format_revision(device.reported), _describe_state(device, now_s))
        if cells[-1] in ("running", "waiting"):
            alike.setdefault(cells, []).append(device.device)
        else:
            rows.append([device.device, *cells])
    for shared, names in alike.items():
        rows += ([name, *shared] for name in (names if len(names) <= _ALIKE_SHOWN_MAX else [f"{len(names):,} devices"]))
    if status.devices:
        print_rows(rows)


def _describe_state(device: DeviceDeployment, now_s: float) -> str:
    state: str = device.state
    if state == "offline" and device.last_seen_at is not None:
        state += f" for {format_duration(now_s - device.last_seen_at)}"
    return f"{state}: {device.detail}" if device.detail else state


def _history(arguments: argparse.Namespace) -> int:
    history = connect(arguments).get_history(arguments.name)
    if arguments.json:
        print_json(history)
        return 0
    rows = [["REVISION", "TIME", "USER", "CHANGE", "OUTCOME"]]
    for info in history:
        # The first device's error says more than the count of failures.
        outcome = ": ".join(filter(None, (info.state, info.failure or info.reason)))
        rows.append([str(info.revision), format_utc_minute(info.at), info.user, info.change, outcome])
    print_rows(rows)
    return 0


def _roll_back(arguments: argparse.Namespace) -> int:
    from msgspec.structs import replace

    from .rollout_progress import report_change

    client = connect(arguments)
    # The earlier revision may have had fewer targets, and the others must remove the deployment.
    present = client.list_targets(arguments.name)
    result = client.roll_back(arguments.name, arguments.revision)
    devices = {device.device: device for device in (*present, *result.devices)}
    return report_change(client, arguments.name, replace(result, devices=list(devices.values())))


def _remove(arguments: argparse.Namespace) -> int:
    from .rollout_progress import report_change

    client = connect(arguments)
    return report_change(client, arguments.name, client.remove(arguments.name, arguments.targets))


def _pause(arguments: argparse.Namespace) -> int:
    print_line(f"{arguments.name}: {_describe(connect(arguments).pause(arguments.name))}")
    return 0


def _resume(arguments: argparse.Namespace) -> int:
    from edgewater_server.fleet.controller.api_types import ChangeResult

    from .rollout_progress import follow_rollout

    client = connect(arguments)
    rollout = client.resume(arguments.name)
    print_line(f"{arguments.name}: {_describe(rollout)}")
    result = ChangeResult(revision=rollout.revision, changed=True, devices=client.list_targets(arguments.name))
    return follow_rollout(client, arguments.name, result)
