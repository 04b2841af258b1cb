"""The command `edgewater controls`, which lists the controls and sets one."""

import argparse
import getpass
import json
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import RejectError, StopError, quote_value
from edgewater.text.escaping import escape_text
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import open_stack_lake

if TYPE_CHECKING:
    from edgewater_server.alarms.controls.views import ControlView

_SET_EXAMPLES = """\
  edgewater controls set pump on
  edgewater controls set heating radiator-2 21.5
"""
_NO_CONTROLS = "there are no controls; declare one as [controls.NAME] in the settings, and run `edgewater up`"
_NAMES_MAX = 10


def add_controls_command(parser: argparse.ArgumentParser) -> None:
    """Add the options and the subcommand of `edgewater controls` to its parser."""
    parser.description = "Lists what each control's device reports, the wanted value, and the reason for it."
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = f"examples:\n  edgewater controls\n{_SET_EXAMPLES}"
    parser.add_argument("--json", action="store_true", help="print the list as JSON")
    parser.add_argument("--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory")
    parser.set_defaults(run=_list_controls)

    setter = parser.add_subparsers(dest="controls_command", metavar="COMMAND").add_parser(
        "set",
        help="set a control by hand, or leave it to its alarms again",
        description="Asks the alarm service for a value. The exit status is 1 if that refuses it or does not answer.",
        epilog=f"examples:\n{_SET_EXAMPLES}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    setter.add_argument("name", metavar="NAME", help="the NAME in [controls.NAME]")
    setter.add_argument("device", nargs="?", metavar="DEVICE", help="needed if the control's device is a pattern")
    setter.add_argument("value", metavar="VALUE", help="on, off, auto or a number")
    setter.add_argument("--dir", type=Path, default=argparse.SUPPRESS, help="the stack's directory")
    setter.set_defaults(run=_set_control)


def _list_controls(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.controls.views import describe_control, list_controls
    from lake.cli.shared_options import print_table

    with open_stack_lake(arguments.dir) as lake:
        views = list_controls(lake.snapshot())

    if arguments.json:
        print(json.dumps(msgspec.to_builtins(views), indent=2))
        return 0

    now = datetime.now(UTC)
    rows = [
        {"control": view.control, "device": view.device, "state": view.state.value, "text": describe_control(view, now)}
        for view in views
    ]
    print_table(rows, _NO_CONTROLS, whole=["text"])
    return 0


def _set_control(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.controls import requests
    from edgewater_server.alarms.controls.tables import Verdict
    from edgewater_server.alarms.controls.views import describe_control, list_controls

    with open_stack_lake(arguments.dir) as lake:
        view = _choose_target(list_controls(lake.snapshot()), arguments.name, arguments.device)
        request = requests.submit_request(
            lake,
            view,
            arguments.value,
            user=getpass.getuser(),
            request_id=uuid.uuid4().hex,
            revision=view.revision,
            shown_at=datetime.now(UTC),
        )
        request = requests.wait_for_verdict(lake, request, requests.VERDICT_TIMEOUT_S)
        views = list_controls(lake.snapshot(), control=view.control, device=view.device)

    subject = f"{view.control} on {view.device}"
    if request.verdict is None:
        outlook = "may still apply" if request.value == "off" else "will refuse"
        raise StopError(
            f"the alarm service did not answer within {requests.VERDICT_TIMEOUT_S:g} s, and {outlook} this "
            f"later; `edgewater status` shows whether it runs, and `edgewater controls` the state of {subject}"
        )
    if request.verdict != Verdict.ACCEPTED:
        raise RejectError(f"{subject}: {request.value} is refused: {request.reason}")

    descriptions = [describe_control(view, datetime.now(UTC)) for view in views]
    print(escape_text(" ".join([f"{subject}: {request.value} is accepted.", *descriptions])))
    return 0


def _choose_target(views: list[ControlView], name: str, device: str | None) -> ControlView:
    """Return the target that the user has named, or raise RejectError with the choices."""
    if not views:
        raise RejectError(_NO_CONTROLS)
    targets = {view.device: view for view in views if view.control == name}
    if not targets:
        names = _join_names({view.control for view in views})
        raise RejectError(f"there is no control {quote_value(name)} on any device; the controls are {names}")

    # With a pattern, a script must not begin to fail, or to mean another device, when the devices change.
    first = next(iter(targets.values()))
    if device is None and not first.has_pattern:
        return first
    if device not in targets:
        problem = "needs a device" if device is None else f"is not on the device {quote_value(device)}"
        raise RejectError(f"{name} {problem}; name one of {_join_names(set(targets))} before the value")
    return targets[device]


def _join_names(names: set[str]) -> str:
    return ", ".join(sorted(names)[:_NAMES_MAX]) + (" and others" if len(names) > _NAMES_MAX else "")
