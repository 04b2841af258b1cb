"""`edgewater doctor`: whether the parts work, and with `--security` a grade for each of the OWASP IoT top ten.

It connects to servers as an anonymous client, and changes nothing. Exit status 0 when all is well (`--security`:
nothing failed), else 1.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path
from textwrap import indent

from edgewater.errors import StopError
from edgewater.text.escaping import escaped
from edgewater_server.status.data_directory import DIRECTORY_DEFAULT

__all__ = ["add_doctor_command"]

_EXAMPLES = """\
examples:
  edgewater doctor
  edgewater doctor --security
  edgewater doctor --security --dir site-7 --json > grades.json
  edgewater doctor --security --mqtt mqtts://broker.example --identity pump-7
"""


def add_doctor_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater doctor` to its parser."""
    parser.description = (
        "Says whether the parts in a directory work. With --security it looks at what really runs and lies here - "
        "listeners, TLS, rights, keys - and grades it against the OWASP IoT top ten, each line with its evidence and "
        "what fixes it. Exit status: 0 when all is well, or nothing failed; else 1."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument("--security", action="store_true", help="grade how the deployment is protected")
    parser.add_argument(
        "--dir",
        type=Path,
        default=DIRECTORY_DEFAULT,
        help="the stack's directory, or one with status files like /run/edgewater (default: %(default)s)",
    )
    parser.add_argument("--mqtt", action="append", default=[], metavar="URL", help="with --security: a further broker")
    parser.add_argument(
        "--identity", action="append", type=Path, default=[], metavar="DIR", help="with --security: a further identity"
    )
    parser.add_argument("--json", action="store_true", help="print all of it as one JSON document")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    return _security(arguments) if arguments.security else _health(arguments)


def _health(arguments: argparse.Namespace) -> int:
    """Short: details are the business of `status` and `agent doctor`."""
    from edgewater_server.status.reader import look
    from edgewater_server.status.report import observe

    try:
        document = observe(look(arguments.dir, dict), None)
        problems, warnings = document["problems"], document["warnings"]
    except StopError as error:
        problems, warnings = [str(error)], []
    if arguments.json:
        print(json.dumps({"ok": not problems, "problems": problems, "warnings": warnings}, indent=2))
        return 1 if problems else 0
    print("\n".join(problems) if problems else f"all parts in {arguments.dir} work")
    for warning in warnings:
        print(f"warning: {escaped(warning['text'])}")
    print("more: edgewater status (parts), edgewater agent doctor (this device), edgewater doctor --security")
    return 1 if problems else 0


def _security(arguments: argparse.Namespace) -> int:
    from edgewater.text.doctor_findings import shown
    from edgewater_server.doctor.collect import gather
    from edgewater_server.doctor.owasp_grades import CATEGORIES, FAILED, OK, UNCHECKED, WEAK, grade, worst
    from edgewater_server.status.reader import read_parts

    files, alive = read_parts(arguments.dir)
    if not any(alive.values()) and not arguments.mqtt and not arguments.identity:
        raise StopError(
            f"nothing runs in {arguments.dir}; give another --dir, or name what to look at with --mqtt or --identity"
        )
    findings = grade(gather(arguments.dir, files, alive, arguments.mqtt, arguments.identity))
    overall = worst(findings)
    grades = {name: worst(one for one in findings if one.check == name) for name in CATEGORIES}
    if arguments.json:
        numbers = {name: number for number, name in enumerate(CATEGORIES, 1)}
        document = [
            {"category": numbers[one.check], "grade": one.status, "evidence": one.evidence, "mend": one.fix}
            for one in findings
        ]
        print(json.dumps({"grade": overall, "categories": grades, "findings": document}, indent=2))
        return 1 if overall == FAILED else 0
    texts = shown(findings, with_checks=False)
    for number, name in enumerate(CATEGORIES, 1):
        print(f"{number:>2}  {name:<36} {grades[name]}")
        own = [text for one, text in zip(findings, texts, strict=True) if one.check == name]
        print(indent("\n".join(own), " " * 6))
    counts = [(sum(one.status == kind for one in findings), kind) for kind in (FAILED, WEAK, OK, UNCHECKED)]
    print(", ".join(f"{count} {kind}" for count, kind in counts))
    return 1 if overall == FAILED else 0
