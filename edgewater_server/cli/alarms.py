"""`edgewater alarms check|test|try|run|list|confirm|mute`."""

from __future__ import annotations

import argparse
import getpass
import secrets
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError, SettingsError, StopError
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import opened_lake

__all__ = ["add_alarms_commands"]

_CONFIG = Path("edgewater.toml")
_SHOWN_MAX = 100


def add_alarms_commands(parser: argparse.ArgumentParser) -> None:
    """`edgewater alarms ...`."""
    commands = parser.add_subparsers(dest="alarms_command", metavar="COMMAND", required=True)
    _command(commands, "check", _check, "read the alarms of a settings file, and say what they watch", "")
    past = _command(
        commands,
        "test",
        _test,
        "what would have been an alarm, over rows that the lake has; tells nobody",
        " --since '7 days'",
    )
    past.add_argument(
        "--since", default="1 day", metavar="TIME", help="'3 h', '7 days', yesterday or 2026-01-01 (default: 1 day)"
    )
    test = _command(commands, "try", _try, "send a message to a receiver, as an alarm would", " shift")
    test.add_argument("receiver", help="NAME of [to.NAME]")
    run = _command(
        commands,
        "run",
        _run,
        "judge what comes and tell who is to know, as `edgewater up` does",
        " --config plant.toml --dir edgewater-data",
    )
    run.add_argument("--run-dir", type=Path, help="directory for the status file")
    told = _command(
        commands, "list", _list, "open alarms and those of the last day, and who was told", "", config=False
    )
    confirm = _command(
        commands, "confirm", _confirm, "say that you have an alarm", " 17 --note 'on my way'", config=False
    )
    confirm.add_argument("--note", default="", help="for the others")
    mute = _command(commands, "mute", _mute, "hold back what people would hear of it", " 17 --for 8h", config=False)
    mute.add_argument("--for", dest="time", default="8h", help="how long (default: %(default)s); 0s ends it")
    for each in (confirm, mute):
        each.add_argument("number", type=int, help="as `edgewater alarms list` has it")
    for each in (past, run, told, confirm, mute):
        each.add_argument("--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory")


def _command(
    commands: Any, name: str, run: Any, told: str, example: str, *, config: bool = True
) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name,
        help=told,
        description=f"{told[0].upper()}{told[1:]}.",
        epilog=f"examples:\n  edgewater alarms {name}{example}\n",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    if config:
        parser.add_argument("--config", type=Path, default=_CONFIG, metavar="FILE.toml", help="default: %(default)s")
    parser.set_defaults(run=run)
    return parser


def _check(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.config import Rules

    rules = Rules(arguments.config)
    print(f"{len(rules.alarms)} alarms tell {len(rules.receivers)} receivers")
    for alarm in rules.alarms.values():
        print(f"  {alarm.name}: {alarm.condition}, tells {', '.join(alarm.to) or 'nobody'}")
    for result in rules.results:
        print(f"  rows of {result.table} go to {result.receiver}")
    return 0


def _test(arguments: argparse.Namespace) -> int:
    from edgewater.text.escaping import escaped
    from edgewater_server.alarms.backtest import past_alarms
    from edgewater_server.alarms.config import Rules
    from edgewater_server.alarms.rule_names import list_rule_references
    from lake.cli.shared_options import print_table
    from lake.devices.registry import known_devices, registered
    from lake.names.checker import check_names

    rules = Rules(arguments.config)
    with opened_lake(arguments.dir) as lake:
        known = known_devices(registered(lake.snapshot()))
        for warning in check_names(lake.snapshot(), list_rule_references(rules)):
            print(f"warning: {escaped(str(warning))}", file=sys.stderr)
        found = past_alarms(lake, rules, known, _since(arguments.since))
    rows = [
        {
            "since": one.since,
            "until": one.until,
            "text": one.words(known(one.device), rules.zone)[0],
            "to": ", ".join(one.alarm.to),
        }
        for one in found[:_SHOWN_MAX]
    ]
    print_table(rows, "nothing would have been an alarm")
    counts = Counter(one.alarm.name for one in found)
    for name in rules.alarms:
        lasting = sum(one.until is None for one in found if one.alarm.name == name)
        print(f"{name}: {counts[name]:,} times" + (f", {lasting:,} last" if lasting else ""))
    return 0


def _since(text: str) -> datetime:
    from lake.cli.since_option import parsed_since
    from stream_jobs.jobs.keyed_state import seconds_of

    try:
        return datetime.now(UTC) - timedelta(seconds=seconds_of(text))
    except RejectError:
        return parsed_since(text, datetime.now(UTC))


def _try(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.config import Rules
    from edgewater_server.alarms.outbox import FIELDS, Message
    from edgewater_server.alarms.receivers import deliver, reason_of

    rules = Rules(arguments.config)
    if arguments.receiver not in rules.receivers:
        raise SettingsError(f"there is no [to.{arguments.receiver}]; there are {', '.join(rules.receivers) or 'none'}")
    fields = dict.fromkeys(FIELDS, "")
    fields |= {"alarm": "try", "event": "try", "text": "Edgewater can reach you: alarms will come like this."}
    message = Message(f"try-{secrets.token_hex(8)}", arguments.receiver, datetime.now(UTC), fields)
    try:
        [answer] = deliver(rules, rules.receivers[arguments.receiver], [message])
    except Exception as error:  # noqa: BLE001 - whatever a server or its library says is the answer
        raise StopError(f"[to.{arguments.receiver}]: {reason_of(error)}") from None
    print(f"{answer} to {arguments.receiver}" if answer == "sent" else f"{arguments.receiver}: {answer}")
    return 0


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.service import run_alarms

    return run_alarms(arguments.config, arguments.dir, arguments.run_dir)


def _list(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.table import listed
    from lake.cli.shared_options import print_table

    with opened_lake(arguments.dir) as lake:
        rows = listed(lake.snapshot(), datetime.now(UTC) - timedelta(days=1))
    shown = ("alarm", "state", "since", "text", "told", "confirmed_by")
    print_table([{name: row[name] for name in shown} for row in rows], "no alarm is open, and none was in the last day")
    return 0


def _confirm(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.table import confirm

    with opened_lake(arguments.dir) as lake:
        confirm(lake, arguments.number, getpass.getuser(), arguments.note)
    print(f"alarm {arguments.number} is confirmed")
    return 0


def _mute(arguments: argparse.Namespace) -> int:
    from edgewater_server.alarms.table import mute
    from stream_jobs.jobs.keyed_state import seconds_of

    with opened_lake(arguments.dir) as lake:
        mute(lake, arguments.number, seconds_of(arguments.time))
    print(f"alarm {arguments.number} is muted for {arguments.time}")
    return 0
