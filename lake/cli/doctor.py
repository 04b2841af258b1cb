"""`edgewater lake doctor`: whether a lake is what its log says, and mending what can be mended.

Exit status 0 when all is well (now), 1 when something is wrong.
"""

from __future__ import annotations

import argparse
from dataclasses import replace

from lake.cli.shared_options import add_command, add_json_option, opened_commits, print_json

__all__ = ["add_doctor_command"]

_EXAMPLES = "  edgewater lake doctor\n  edgewater lake doctor --mend\n  edgewater lake doctor --deep --json\n"
_MORE = """\
Looks for decided transactions that nobody makes visible, Delta logs that do not go with the published snapshot, files
and job states that are missing or have a wrong size, what transactions that never came about have left, temporary
files, and a lease of a dead process. It may run beside writers; transactions that wait to be visible get 10 s.

--mend applies what is decided, gives the lease back, and deletes leftovers: only what the log says nobody will ever
want, and what was staged an hour ago, once the log says that it is given up. What is lost it cannot bring back.

With 1 as its exit status something is wrong, or still wrong after --mend."""


def add_doctor_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `doctor`."""
    parser = add_command(
        commands, "doctor", _doctor, "find what is wrong with a lake, and mend what can be mended", _EXAMPLES, _MORE
    )
    parser.add_argument("--mend", action="store_true", help="mend what can be mended")
    parser.add_argument(
        "--deep", action="store_true", help="read every value and checksum; takes as long as that takes"
    )
    add_json_option(parser)


def _doctor(arguments: argparse.Namespace) -> int:
    from edgewater.text.doctor_findings import shown

    with opened_commits(arguments) as here:
        examination = here.examine(mend=arguments.mend, deep=arguments.deep)
    if arguments.json:
        print_json(
            {
                "check": each.check,
                "subject": each.subject,
                "evidence": each.evidence,
                "mend": each.fix,
                "mended": each in examination.mended,
            }
            for each in (*examination.mended, *examination.findings)
        )
        return int(bool(examination.findings))
    mended = [replace(each, status="mended", fix="") for each in examination.mended]
    for text in shown([*mended, *examination.findings]):
        print(text)
    looked = examination.looked
    told = f"{looked['tables']} tables with {looked['files']} files at transaction {looked['transaction']}"
    print(f"{len(examination.findings)} wrong in {told}" if examination.findings else f"all is well: {told}")
    return int(bool(examination.findings))
