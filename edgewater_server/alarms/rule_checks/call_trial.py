"""Check a receiver or a control with `call` (`edgewater alarms try`).

The devices are asked whether they have the function. It is not called, because it may move something.

Limits: DEVICES_MAX devices are asked.
"""

import json
import shlex
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from edgewater.errors import StopError
from edgewater.protocol.names import get_gateway
from edgewater.text.plurals import count_of
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY
from edgewater_server.alarms.calls.attempt import RunCheck, connect_to_gateway, read_run
from edgewater_server.alarms.definition.call_receiver import CallReceiver
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.controls import Control
from edgewater_server.fleet.gateway.call_rules import CallRule, find_call_rule
from edgewater_server.status.reader import open_stack_lake
from lake.devices.registry import ALL_DEVICES, read_registry
from lake.stores.location import locate_lake

from .coverage import measure_coverage

DEVICES_MAX = 20


class _Function(NamedTuple):
    """A function without its path, and who calls it."""

    name: str
    caller: str
    identity: Path | None


def check_call_receiver(receiver: CallReceiver, config: AlarmConfig, directory: Path) -> list[str]:
    """Return lines that say which devices have the function, and how to make the receiver's calls by hand.

    Raise StopError if the rules forbid the call, the gateway of the stack in `directory` does not respond, or none of
    the devices that are asked has the function.
    """
    function = _Function(receiver.function.partition("/")[0], receiver.caller, receiver.identity)
    url = _check_gateway(function, receiver.device, config.call_rules, directory)
    devices = {receiver.device} if receiver.device else _list_watched_devices(receiver, config, directory)
    lines = _ask_devices(function, devices, config.call_rules, directory)

    command = ["curl", f"{url}/d/{receiver.device or 'DEVICE'}/f/{receiver.function}"]
    if receiver.identity is not None:
        for option, file in (("--cacert", AUTHORITIES), ("--cert", CERTIFICATE), ("--key", KEY)):
            command += [option, str(receiver.identity / file)]
    command += ["-H", "Content-Type: application/json", "-d"]

    lines.append(
        f"the gateway responds, and the rules allow the call. {receiver.function} was not called; to call it, run:"
    )
    for event, arguments in (("start", receiver.start), ("end", receiver.end)):
        if arguments is not None:
            lines.append(f"  {event}: {shlex.join([*command, json.dumps(arguments)])}")
    return lines


def check_call_control(control: Control, config: AlarmConfig, directory: Path) -> list[str]:
    """Return lines that say which devices have the control's function. Raise StopError as for a receiver."""
    function = _Function(control.function, control.caller, Path(control.identity) if control.identity else None)
    _check_gateway(function, "" if control.has_pattern else control.device, config.call_rules, directory)
    devices = _list_matching_devices(control, directory) if control.has_pattern else {control.device}
    return _ask_devices(function, devices, config.call_rules, directory)


def _check_gateway(function: _Function, device: str, rules: Sequence[CallRule], directory: Path) -> str:
    """Return the URL of the gateway. An empty `device` stands for any."""
    if find_call_rule(rules, function.caller, function.name, device) is None:
        place = f" on {device}" if device else ""
        raise StopError(f"no rule of [[calls]] lets {function.caller} call {function.name}{place}")

    url, connection = connect_to_gateway(directory, function.identity)
    connection.close()
    return url


def _list_watched_devices(receiver: CallReceiver, config: AlarmConfig, directory: Path) -> set[str]:
    """Return the devices whose alarms would make the call. A gateway's child has no functions."""
    if locate_lake(directory) is None:
        return set()
    with open_stack_lake(directory) as lake:
        coverages = measure_coverage(lake.snapshot(), config)

    watched: set[str] = set()
    for rule in config.alarms.values():
        if receiver.name in rule.to:
            watched |= coverages[rule.name].watched
    return {device for device in watched if not get_gateway(device)}


def _list_matching_devices(control: Control, directory: Path) -> set[str]:
    if locate_lake(directory) is None:
        return set()
    with open_stack_lake(directory) as lake:
        snapshot = lake.snapshot()
        known = {*snapshot.devices(), *read_registry(snapshot)} - {ALL_DEVICES}
    return set(filter(control.matches, known))


def _ask_devices(
    function: _Function, devices: Collection[str], rules: Sequence[CallRule], directory: Path
) -> list[str]:
    """Return a line for each device that is asked. In a fleet, some are usually offline, so one success is enough."""
    if not devices:
        return [f"no device was asked whether it has {function.name}, because none that would be called is known yet"]

    def ask(device: str) -> str:
        rule = find_call_rule(rules, function.caller, function.name, device) or CallRule()
        check = RunCheck(path=f"/runs/{device}/{function.name}", identity=function.identity, timeout_s=rule.timeout_s)
        return read_run(directory, check).error

    asked = sorted(devices)[:DEVICES_MAX]
    with ThreadPoolExecutor(len(asked)) as pool:
        errors = dict(zip(asked, pool.map(ask, asked), strict=True))

    lines = []
    for device, error in errors.items():
        lines.append(f"{device} cannot be called: {error}" if error else f"{device} has the function {function.name}")
    if len(devices) > len(asked):
        lines.append(f"{count_of(len(devices) - len(asked), 'more device was', 'more devices were')} not asked")
    if all(errors.values()):
        raise StopError("\n".join(lines))
    return lines
