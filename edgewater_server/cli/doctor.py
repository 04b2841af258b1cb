"""The command `edgewater doctor`, which checks the services, or with `--security` grades the OWASP IoT Top 10.

It tries the external services in the settings with their credentials, and with `--security` it probes servers as an
anonymous client. It changes nothing. The exit status is 0 if all is well, otherwise 1.
"""

import argparse
import json
import time
from pathlib import Path
from textwrap import indent
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, StopError
from edgewater.text.escaping import escape_text
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.report_types import WarningEntry

if TYPE_CHECKING:
    from stream_jobs.kafka.connection import KafkaConnection

_EXAMPLES = """\
examples:
  edgewater doctor
  edgewater doctor --config edgewater.toml
  edgewater doctor --security
  edgewater doctor --security --dir site-7 --json > grades.json
  edgewater doctor --security --mqtt mqtts://broker.example --identity pump-7
"""


def add_doctor_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater doctor` to its parser."""
    parser.description = (
        "Checks whether the services in a directory are healthy, and whether the Kafka, MQTT brokers and bucket in the "
        "settings accept their credentials; that works before anything is started. "
        "On a device, the installed command runs `edgewater agent doctor` instead. "
        "With --security it inspects the actual listeners, "
        "TLS settings, permissions and keys, and grades them against the OWASP IoT Top 10, with evidence and a fix for "
        "each finding. Exit status: 0 if the services are healthy (--security: if no check failed), otherwise 1."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument("--security", action="store_true", help="grade the security of the deployment")
    parser.add_argument(
        "--dir",
        type=Path,
        default=DIRECTORY_DEFAULT,
        help="the stack's directory, or one with status files like /run/edgewater (default: %(default)s)",
    )
    parser.add_argument(
        "--config", type=Path, default=None, metavar="FILE.toml", help="settings file whose connections are checked"
    )
    parser.add_argument("--mqtt", action="append", default=[], metavar="URL", help="with --security: an extra broker")
    parser.add_argument(
        "--identity", action="append", type=Path, default=[], metavar="DIR", help="with --security: an extra identity"
    )
    parser.add_argument("--json", action="store_true", help="print the result as one JSON document")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    return _report_security(arguments) if arguments.security else _report_health(arguments)


def _report_health(arguments: argparse.Namespace) -> int:
    """Print a short summary. `status` and `agent doctor` have the details."""
    from edgewater.text.doctor_findings import format_findings
    from edgewater_server.operations.doctor.connections import FAILED, check_connections
    from edgewater_server.status.topic_source import find_cluster

    findings = check_connections(arguments.config)
    is_ok = all(finding.status != FAILED for finding in findings)
    cluster = find_cluster(arguments.dir, arguments.config) if is_ok else None
    checks_services = not findings or _has_running_services(arguments.dir, cluster)
    problems, warnings = _list_problems_and_warnings(arguments.dir, cluster) if checks_services else ([], [])
    advice = _list_lake_advice(arguments.dir) if checks_services and is_ok else []
    is_ok = is_ok and not problems
    if arguments.json:
        connections = [
            {"service": finding.check, "status": finding.status, "evidence": finding.evidence, "fix": finding.fix}
            for finding in findings
        ]
        document = {"ok": is_ok, "problems": problems, "warnings": warnings, "advice": advice}
        print(json.dumps(document | {"connections": connections}, indent=2))
        return 0 if is_ok else 1
    for text in format_findings(findings):
        print(text)
    if checks_services:
        where = arguments.dir if cluster is None else "the cluster"
        print("\n".join(problems) if problems else f"all services in {where} are healthy")
    else:
        print(f"nothing runs in {arguments.dir}, so only the connections were checked")
    for warning in warnings:
        print(f"warning: {escape_text(warning['text'])}")
    for text in advice:
        print(f"advice: {escape_text(text)}")
    print("more: edgewater status (services), edgewater doctor --security, sudo edgewater doctor (on a device)")
    return 0 if is_ok else 1


def _has_running_services(directory: Path, cluster: KafkaConnection | None) -> bool:
    from edgewater_server.status.reader import observe_stack, read_status_files
    from edgewater_server.status.topic_source import follow_cluster

    if any(read_status_files(directory)[1].values()):
        return True
    if cluster is None:
        return False
    with follow_cluster(directory, cluster, reads_registry=False):  # Before the first start there is no lake.
        view = observe_stack(directory).cluster
    return view is not None and any(service.is_alive for service in view.services.values())


def _list_problems_and_warnings(
    directory: Path, cluster: KafkaConnection | None
) -> tuple[list[str], list[WarningEntry]]:
    from edgewater_server.status.reader import observe_stack
    from edgewater_server.status.report import build_status_report
    from edgewater_server.status.topic_source import follow_cluster

    try:
        with follow_cluster(directory, cluster):
            document = build_status_report(observe_stack(directory), None)
    except StopError as error:
        return [str(error)], []
    return document["problems"], document["warnings"]


def _list_lake_advice(directory: Path) -> list[str]:
    from edgewater_server.status.reader import open_stack_lake

    try:
        from lake.doctor.growth_advice import advise_on_growth
        from lake.doctor.minute_advice import advise_on_minutes

        snapshot = open_stack_lake(directory).snapshot()
        now_us = time.time_ns() // 1000
        advice = [advise_on_minutes(snapshot, now_us), *advise_on_growth(snapshot, now_us)]
    except StopError, ModuleNotFoundError:
        return []  # A stack without a worker may have no lake, nor its libraries.
    except EdgewaterError as error:
        return [f"the lake was not checked for ways to save space ({error}); run `edgewater lake doctor`"]
    return [text for text in advice if text]


def _report_security(arguments: argparse.Namespace) -> int:
    from edgewater.text.doctor_findings import format_findings
    from edgewater_server.operations.doctor.collect import collect_security_evidence
    from edgewater_server.operations.doctor.owasp_grades import (
        CATEGORIES,
        FAILED,
        OK,
        UNCHECKED,
        WEAK,
        grade_deployment,
        worst_grade,
    )
    from edgewater_server.status.reader import read_status_files

    files, alive = read_status_files(arguments.dir)
    if not any(alive.values()) and not arguments.mqtt and not arguments.identity:
        raise StopError(
            f"nothing runs in {arguments.dir}; give another --dir, or specify what to check with --mqtt or --identity"
        )
    findings = grade_deployment(
        collect_security_evidence(arguments.dir, files, alive, arguments.mqtt, arguments.identity)
    )
    overall = worst_grade(findings)
    grades = {name: worst_grade(finding for finding in findings if finding.check == name) for name in CATEGORIES}
    if arguments.json:
        numbers = {name: number for number, name in enumerate(CATEGORIES, 1)}
        document = [
            {
                "category": numbers[finding.check],
                "grade": finding.status,
                "evidence": finding.evidence,
                "mend": finding.fix,
            }
            for finding in findings
        ]
        print(json.dumps({"grade": overall, "categories": grades, "findings": document}, indent=2))
        return 1 if overall == FAILED else 0
    texts = format_findings(findings, with_checks=False)
    for number, name in enumerate(CATEGORIES, 1):
        print(f"{number:>2}  {name:<36} {grades[name]}")
        category_texts = [text for finding, text in zip(findings, texts, strict=True) if finding.check == name]
        print(indent("\n".join(category_texts), " " * 6))
    counts = [(sum(finding.status == kind for finding in findings), kind) for kind in (FAILED, WEAK, OK, UNCHECKED)]
    print(", ".join(f"{count} {kind}" for count, kind in counts))
    return 1 if overall == FAILED else 0
