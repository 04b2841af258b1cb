"""The arguments and the report of `edgewater check`. The checks are in `edgewater_server/operations/check/`."""

import argparse
import os
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING

from edgewater.system.error_messages import make_printable
from edgewater.text.plurals import count_of

from .up import add_up_command

if TYPE_CHECKING:
    from edgewater_server.operations.check.findings import Findings

_EXAMPLES = """\
examples:
  edgewater check
  edgewater check boiler.py heat.py --config plant.toml
"""
_LOCATION = re.compile(r"([^:]*):(\d+)")


def add_check_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater check`, which are those of `up`."""
    add_up_command(parser)
    parser.description = (
        "Loads everything that `edgewater up` would load with the same arguments, and reports all mistakes with file "
        "and line. It warns of rules, exports and retention that do not fit the project's tables. "
        "If the data folder has a lake, it also warns of names and rules that match nothing. It runs the top "
        "level of each Python file, but starts no service and calls no function. "
        "On a device, the installed command checks the function file that you name. "
        "Exit status: 1 if there is an error; 0 otherwise, also with warnings."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.operations.check.project import check_project
    from edgewater_server.stack.up_options import UpOptions

    # Whether addresses and ports are available is not checked, because another machine may run the project.
    options = UpOptions(
        directory=arguments.dir,
        files=tuple(arguments.files),
        functions=tuple(arguments.functions),
        jobs=tuple(arguments.jobs),
        config=arguments.config,
        device=arguments.device,
        host=arguments.host,
    )
    findings = check_project(options)
    print(_format_report(findings))
    return 1 if findings.errors else 0


def _format_report(findings: Findings) -> str:
    errors = _sort_by_location(findings.errors)
    warnings = _sort_by_location(findings.warnings)
    lines = [f"{kind}: {', '.join(names)}" for kind, names in findings.loaded.items() if names]
    lines += [f"note: {note}" for note in findings.notes]
    lines += [f"warning: {warning}" for warning in warnings]
    lines += [f"error: {error}" for error in errors]

    summary = count_of(len(errors), "error") if errors else "no errors"
    lines.append(f"{summary}, {count_of(len(warnings), 'warning')}" if warnings else summary)
    return "\n".join(make_printable(line).replace("\n", "\n  ") for line in lines)


def _sort_by_location(messages: Iterable[str]) -> list[str]:
    """Return each message once, with paths relative to the current folder. Several parsers read the same section."""
    folder = os.getcwd().rstrip(os.sep) + os.sep

    def get_location(message: str) -> tuple[str, int]:
        match = _LOCATION.match(message)
        return (match[1], int(match[2])) if match else (message, 0)

    return sorted(dict.fromkeys(message.removeprefix(folder) for message in messages), key=get_location)
