"""The commands `edgewater config` and `edgewater secrets`, which set the values that deployed functions read.

Guarantees: a secret is never taken from the command line, and never printed.
"""

import argparse
import contextlib
import getpass
import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, quote_value
from edgewater.text.escaping import escape_text
from lake.devices.selector import SELECTOR_HELP

from .controller_options import (
    add_json_option,
    add_rollout_options,
    add_subcommand,
    connect,
    get_rollout_options,
    print_json,
    print_line,
    print_rows,
)

if TYPE_CHECKING:
    from edgewater_server.fleet.controller.client import ControllerClient

_SECRET_BYTES_MAX = 32 * 1024


def add_config_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater config` to its parser."""
    parser.description = (
        "Sets the values that a deployed function reads from `edgewater.config`. A device's value beats that of a "
        "group, then that of `all`, then the default in the file's header. A change is rolled out in stages, like "
        "code. For the settings of Edgewater itself, see `edgewater settings`."
    )
    commands = parser.add_subparsers(dest="config_command", required=True)
    examples = "  edgewater config set boiler limit=85 unit=bar --to site=north\n"
    examples += "  edgewater config set boiler 'serial=\"1234\"'   digits as text, whatever the default\n"
    setter = add_subcommand(commands, "set", _set_values, "set values, and roll them out", examples)
    setter.add_argument(
        "values",
        nargs="+",
        metavar="KEY=VALUE",
        help="a value is text if its default is, and otherwise JSON if it can be, such as 85, true or [1, 2]",
    )
    _add_change_options(setter)
    _add_unset_and_list(commands, "config", "values", "limit")


def add_secrets_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater secrets` to its parser."""
    parser.description = (
        "Sets secrets, which a deployed function reads from `edgewater.config` like other values. They are encrypted "
        "for each device, masked in its logs, and cannot be read back."
    )
    commands = parser.add_subparsers(dest="secrets_command", required=True)
    examples = "  edgewater secrets set boiler api_key --to pump-7\n  edgewater secrets set boiler api_key < key.txt\n"
    summary = "prompt for a secret or read it from standard input, and roll it out"
    setter = add_subcommand(commands, "set", _set_secret, summary, examples)
    setter.add_argument("key", help="the secret's name")
    _add_change_options(setter)
    _add_unset_and_list(commands, "secrets", "secrets", "api_key")


def _add_change_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--to", default="all", metavar="TARGETS", help=f"{SELECTOR_HELP} (default: all)")
    add_rollout_options(parser)


def _add_unset_and_list(commands: Any, command: str, noun: str, key: str) -> None:
    summary = f"delete {noun} that were set with the same --to"
    unset = add_subcommand(
        commands, "unset", _unset, summary, f"  edgewater {command} unset boiler {key} --to pump-7\n"
    )
    unset.add_argument("keys", nargs="+", metavar="KEY", help=f"the names of the {noun}")
    _add_change_options(unset)
    summary = f"list the {noun} that have been set, and for which devices"
    lister = add_subcommand(commands, "list", _list, summary, f"  edgewater {command} list boiler\n")
    add_json_option(lister)
    lister.set_defaults(noun=noun)


def _set_values(arguments: argparse.Namespace) -> int:
    client = connect(arguments)
    defaults = _read_defaults(client, arguments.name)
    values = dict(_parse_assignment(text, defaults) for text in arguments.values)
    print_warnings(_find_mismatches(values, defaults))
    return _change(client, arguments, values=values)


def _read_defaults(client: ControllerClient, name: str) -> list[dict[str, Any]]:
    """Return the header's `config` of each release that the deployment's targets get."""
    from edgewater.protocol.releases import decode_manifest

    statuses = (status for status in client.list_deployments() if status.name == name)
    releases = {target.release for status in statuses for target in status.targets if target.release}
    defaults = []
    for release in sorted(releases):
        # The controller warns of a manifest that it cannot read, and the change is still possible.
        with contextlib.suppress(RejectError):
            defaults.append(decode_manifest(client.read_manifest(release)).config)
    return defaults


def _find_mismatches(values: Mapping[str, object], defaults: Sequence[Mapping[str, Any]]) -> list[str]:
    from edgewater.scripts.config_kinds import describe_mismatch

    mismatches = (describe_mismatch(key, values[key], config.get(key)) for key in values for config in defaults)
    return list(dict.fromkeys(filter(None, mismatches)))


def check_stored_values(client: ControllerClient, name: str, defaults: Mapping[str, Any]) -> list[str]:
    """Return a warning for each value or secret of a deployment that is of another kind than its new default."""
    from edgewater.scripts.config_kinds import describe_mismatch

    if not defaults or all(status.name != name for status in client.list_deployments()):
        return []
    warnings = []
    for stored in client.get_config(name):
        if mismatch := describe_mismatch(stored.key, "" if stored.secret else stored.value, defaults.get(stored.key)):
            origin = "a secret" if stored.secret else quote_value(stored.value)
            warnings.append(f"{mismatch}; it was set to {origin} for {stored.to}, and stays so until you set it again")
    return warnings


def print_warnings(warnings: Iterable[str]) -> None:
    """Print warnings to standard error."""
    for warning in warnings:
        print(f"edgewater: warning: {escape_text(warning)}", file=sys.stderr)


def _parse_assignment(text: str, defaults: Sequence[Mapping[str, Any]]) -> tuple[str, object]:
    import msgspec

    from edgewater.protocol.decode_errors import DECODE_ERRORS
    from edgewater.scripts.config_kinds import convert_text
    from edgewater.scripts.header import check_config_value

    key, equals, value = text.partition("=")
    if not key or not equals or text.encode(errors="replace").decode() != text:
        raise RejectError(f"{quote_value(text)} is not KEY=VALUE in UTF-8; write it like limit=85")

    key_defaults = [config[key] for config in defaults if key in config]
    are_texts = [isinstance(default, str) for default in key_defaults]
    if are_texts and all(are_texts) and not value.startswith('"'):
        return key, value

    try:
        parsed = msgspec.json.decode(value)
        check_config_value(key, parsed)
    except (*DECODE_ERRORS, RejectError) as error:
        if value.startswith(("[", "{", '"')):
            raise RejectError(
                f"the value of {quote_value(key)} cannot be used as JSON ({error}); if it is text, write it as a JSON "
                f"string: '{key}=\"...\"'"
            ) from None
        return key, convert_text(key, value, key_defaults)

    if type(parsed) in (int, float) and str(parsed) != value:
        problem = f"{quote_value(text)} is read as the number {parsed}"
        advice = f"if it is text, write it as a JSON string: '{key}=\"{value}\"'"
        if any(are_texts):
            raise RejectError(f"{problem}, but its default is text on some devices; write {parsed}, or {advice}")
        if not key_defaults:
            print_warnings([f"{problem}, because it has no default in a deployed header; {advice}"])
    return key, parsed


def _set_secret(arguments: argparse.Namespace) -> int:
    if "=" in arguments.key:
        raise RejectError(
            "a secret on the command line stays in the shell's history; give only its name, and type it in"
        )
    secrets = {arguments.key: _read_secret(arguments.key)}
    client = connect(arguments)
    print_warnings(_find_mismatches(secrets, _read_defaults(client, arguments.name)))
    return _change(client, arguments, secrets=secrets)


def _read_secret(key: str) -> str:
    try:
        if sys.stdin.isatty():
            secret = getpass.getpass(f"{quote_value(key)} (not shown): ")
        elif len(content := sys.stdin.buffer.read(_SECRET_BYTES_MAX + 1)) > _SECRET_BYTES_MAX:
            raise RejectError(f"the secret has more than {_SECRET_BYTES_MAX} bytes; is it the right input?")
        else:
            secret = content.decode("utf-8-sig").removesuffix("\n").removesuffix("\r")
    except UnicodeDecodeError:
        raise RejectError("the secret is not UTF-8 text; encode it, for example with base64") from None
    except EOFError:
        secret = ""
    if not secret:
        raise RejectError("the secret is empty, so nothing was changed; `edgewater secrets unset` deletes one")
    return secret


def _unset(arguments: argparse.Namespace) -> int:
    return _change(connect(arguments), arguments, unset=arguments.keys)


def _change(client: ControllerClient, arguments: argparse.Namespace, **fields: Any) -> int:
    from edgewater_server.fleet.controller.api_types import ConfigRequest

    from .rollout_progress import report_change

    result = client.configure(
        arguments.name, ConfigRequest(to=arguments.to, **fields, **get_rollout_options(arguments))
    )
    print_warnings(result.warnings)
    return report_change(client, arguments.name, result, dry_run=arguments.dry_run)


def _list(arguments: argparse.Namespace) -> int:
    secret = arguments.noun == "secrets"
    values = [value for value in connect(arguments).get_config(arguments.name) if value.secret == secret]
    if arguments.json:
        print_json(values)
    elif not values:
        print_line(f"no {arguments.noun} have been set for {arguments.name}")
    else:
        rows = [[value.key, value.to, json.dumps(value.value, ensure_ascii=False)] for value in values]
        print_rows([row[:2] if secret else row for row in [["KEY", "TO", "VALUE"], *rows]])
    return 0
