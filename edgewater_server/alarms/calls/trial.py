"""Check a receiver with `call` (`edgewater alarms try`). The function is not called, because it may move something."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from pathlib import Path

from edgewater.errors import StopError
from edgewater.tls.identity import AUTHORITIES, CERTIFICATE, KEY
from edgewater_server.gateway.call_rules import CallRule

from .attempt import connect_to_gateway
from .receiver import CallReceiver

__all__ = ["check_call_receiver"]


def check_call_receiver(receiver: CallReceiver, rules: Sequence[CallRule], directory: Path) -> list[str]:
    """Return lines that tell the user how to make the receiver's calls by hand.

    Raise StopError if `rules` forbid them, or the gateway of the stack in `directory` does not respond.
    """
    if receiver.find_rule(rules, receiver.device) is None:
        device = f" on {receiver.device}" if receiver.device else ""
        raise StopError(f"no rule of [[calls]] lets {receiver.caller} call {receiver.function}{device}")

    url, connection = connect_to_gateway(directory, receiver.identity)
    connection.close()

    command = ["curl", f"{url}/d/{receiver.device or 'DEVICE'}/f/{receiver.function}"]
    if receiver.identity is not None:
        for option, file in (("--cacert", AUTHORITIES), ("--cert", CERTIFICATE), ("--key", KEY)):
            command += [option, str(receiver.identity / file)]
    command += ["-H", "Content-Type: application/json", "-d"]

    lines = [
        f"the gateway responds, and the rules allow the call. {receiver.function} was not called; to call it, run:"
    ]
    for event, arguments in (("start", receiver.start), ("end", receiver.end)):
        if arguments is not None:
            lines.append(f"  {event}: {shlex.join([*command, json.dumps(arguments)])}")
    return lines
