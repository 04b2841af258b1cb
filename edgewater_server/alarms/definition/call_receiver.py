"""The settings of a receiver that calls a function on a device."""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater.errors import quote_value
from edgewater.protocol.names import check_device, check_function
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_table import TomlTable
from edgewater.tls.identity import read_certificate_info
from edgewater_server.fleet.gateway.call_rules import LOCAL, CallRule, find_call_rule

from .config_types import FIELD, parse_seconds

ARGUMENT_FIELDS = ("alarm", "number", "device", "site", "reading", "value", "bound", "severity", "text")
_PATH = re.compile(r"[\w.~/-]*", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class CallReceiver:
    """A `[to.NAME]` section with `call`. `function` may include a path, and an empty `device` means the alarm's own.

    `identity` is the folder of a client certificate, and `caller` is the name under which the gateway knows the caller.
    """

    name: str
    function: str
    device: str
    start: dict[str, Any]
    end: dict[str, Any] | None
    expires_s: float
    repeat_after_restart: bool
    identity: Path | None
    caller: str

    def find_rule(self, rules: Sequence[CallRule], device: str) -> CallRule | None:
        """Return the `[[calls]]` rule for a call on `device`, or None if the gateway refuses the call."""
        return find_call_rule(rules, self.caller, self.function.partition("/")[0], device)


def parse_function(table: TomlTable) -> str:
    """Return the function and the path in `call`. Raise SettingsError, with the line, if they are invalid."""
    function = table.text("call")
    function_name, _, path = function.partition("/")
    with table.errors_at("call"):
        check_function(function_name)
    if not _PATH.fullmatch(path):
        table.fail(f"the path {quote_value(path)} may have only letters, digits and _ . ~ / -", "call")
    return function


def parse_call_receiver(name: str, table: TomlTable) -> CallReceiver:
    """Parse the section `[to.NAME]`. Raise SettingsError, with the line, if it is invalid."""
    function = parse_function(table)
    device, identity = map(table.text, ("device", "identity"))
    if "device" in table:
        with table.errors_at("device"):
            check_device(device)

    if "start" not in table:
        table.fail("the arguments for the start of an alarm are missing; write start = { open = false }, or start = {}")
    with table.errors_at("identity"):
        caller = read_certificate_info(Path(identity)).name if identity else LOCAL

    return CallReceiver(
        name=name,
        function=function,
        device=device,
        start=_parse_arguments(table, "start"),
        end=_parse_arguments(table, "end") if "end" in table else None,
        expires_s=parse_seconds(table, "expires", "1m", between=("5s", "1d")),
        repeat_after_restart=table.flag("repeat_after_restart"),
        identity=Path(identity) if identity else None,
        caller=caller,
    )


def check_repeat_is_safe(receiver: CallReceiver, rules: Sequence[CallRule], table: TomlTable) -> None:
    """Raise SettingsError if the receiver asks for repeats, but its call is not `safe` on any device."""
    if not receiver.repeat_after_restart:
        return

    # Without a device, each alarm's own device decides which rule applies.
    candidates = rules if receiver.device else [rule for rule in rules if rule.safe]
    rule = receiver.find_rule(candidates, receiver.device)
    if rule is None or not rule.safe:
        function = receiver.function.partition("/")[0]
        table.fail(
            f"repeat_after_restart runs {function} more than once; if that does no harm, "
            f'write safe = true in a rule of [[calls]] with function = "{function}"',
            "repeat_after_restart",
        )


def _parse_arguments(table: TomlTable, key: str) -> dict[str, Any]:
    arguments = table.table(key).values
    try:
        text = json.dumps(arguments, allow_nan=False)
    except TypeError, ValueError:
        table.fail(f"{key} is sent as JSON, which has no dates, times, nan or inf; write such a value as a text", key)

    for field in FIELD.findall(text):
        if field not in ARGUMENT_FIELDS:
            table.fail(f"there is no field {{{field}}}; {suggest_name(field, ARGUMENT_FIELDS, 'there are')}", key)
    return arguments
