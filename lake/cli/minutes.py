"""The command `edgewater lake minutes`, which shows or chooses whether `readings_1m` is a table or a view."""

import argparse

from edgewater.text.units import format_size
from lake.cli.keep_files import format_delay
from lake.cli.shared_options import add_command, open_selected_commits

_DESCRIPTION = """\
Where each reading arrives about once a minute or less often, readings_1m takes several times the space of readings. As
a view it takes none, and queries give the same answers, but programs that read the Delta tables directly get no
minutes. A lake that a worker creates starts with the view, and the worker stores the minutes once they are needed. A
choice made here stands instead. `view` is refused if minutes outlive their readings. `table` computes the minutes from
all readings. Workers can keep running."""


def add_minutes_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = add_command(
        commands,
        "minutes",
        _run_minutes,
        "show or choose whether readings_1m is a stored table or a view",
        "  edgewater lake minutes\n  edgewater lake minutes view\n  edgewater lake minutes table\n",
        _DESCRIPTION,
    )
    parser.add_argument("kind", nargs="?", choices=("table", "view"), help="without it, nothing is changed")


def _run_minutes(arguments: argparse.Namespace) -> None:
    from lake.doctor.minute_advice import count_bytes
    from lake.tables.minute_view import MINUTES, is_automatic_view
    from lake.transaction_log.deletion_delay import get_deletion_delay_s
    from lake.user_transactions.minute_switch import MinuteSwitch

    with open_selected_commits(arguments) as commits:
        before = count_bytes(commits.snapshot(), MINUTES)
        number = None if arguments.kind is None else MinuteSwitch(commits).switch(to_view=arguments.kind == "view")
        snapshot = commits.snapshot()
        delay = format_delay(commits.coordinator.read_state(get_deletion_delay_s))
    if not snapshot.minutes_are_view:
        print(f"{MINUTES} is a table of {format_size(count_bytes(snapshot, MINUTES))}")
    elif is_automatic_view(snapshot.positions):
        print(f"{MINUTES} is a view over readings, until a worker needs to store the minutes")
    elif number is not None and before:
        print(f"{MINUTES} is a view over readings; maintenance frees {format_size(before)} in {delay}")
    else:
        print(f"{MINUTES} is a view over readings")
