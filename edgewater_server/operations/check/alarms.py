"""Check the alarm rules, receivers and controls of a settings file. This executes the files of Python receivers."""

import contextlib
from collections.abc import Collection, Mapping
from pathlib import Path
from urllib.parse import urlsplit

from edgewater.errors import StopError
from edgewater.settings.error_collection import collect_errors
from edgewater.settings.toml_file import TomlFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.text.durations import collect_duration_warnings
from edgewater_server.alarms.controls.renames import get_actuator, identify_actuator
from edgewater_server.alarms.controls.tables import Source, State, TargetRecord, format_value, load_controls
from edgewater_server.alarms.definition.audiences import check_audiences
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.control_warnings import check_controls
from edgewater_server.alarms.definition.controls import OFF
from edgewater_server.alarms.receivers.chat import count_targets, load_services
from edgewater_server.alarms.rule_checks.coverage import measure_coverage
from edgewater_server.alarms.rule_checks.mapped_words import check_mapped_words
from edgewater_server.alarms.rule_checks.rule_names import format_rule_setting, list_rule_references
from edgewater_server.alarms.rule_checks.rule_watch import read_presence
from lake.commits import open_commits
from lake.names.checker import check_names
from lake.names.references import Kind, list_queryable_tables
from stream_jobs.cluster.hosts import read_cluster

from .call_receivers import describe_competing_calls
from .findings import Findings
from .project_tables import ProjectOutline, ProjectTables
from .unworkable_rules import (
    describe_misspelled_calls,
    describe_pattern_confirmations,
    describe_unworkable_exports,
    describe_unworkable_rules,
)


def check_alarms(
    file: Path, directory: Path, lake: str | None, job_tables: Collection[str], outline: ProjectOutline | None = None
) -> Findings:
    """Return all errors, and a warning for each valid rule that does not fit `outline` or watches nothing in `lake`."""
    findings = Findings()
    with collect_errors() as errors, collect_duration_warnings() as warnings:
        findings = _load_and_measure(file, directory, lake, job_tables, outline)
    findings.errors += errors
    findings.warnings += warnings
    return findings


def _load_and_measure(
    file: Path, directory: Path, lake: str | None, job_tables: Collection[str], outline: ProjectOutline | None
) -> Findings:
    rules = AlarmConfig(file)
    document = TomlFile.read(file)
    findings = Findings()
    findings.errors += rules.address_errors
    findings.warnings += [f"{file}: {notice['text']}" for notice in check_audiences(rules)]
    findings.warnings += _locate_rule_warnings(document, check_mapped_words(rules))
    findings.warnings += check_controls(rules, file)
    findings.warnings += describe_competing_calls(file, rules)
    findings.add(_check_chat_urls(document, rules))
    with contextlib.suppress(StopError):  # `check_project` reports a damaged list of hosts.
        if read_cluster(directory) is not None:
            findings.warnings += _describe_local_receivers(document, rules)
    findings.loaded["alarm rules"] = list(rules.alarms)
    findings.loaded["receivers"] = [*rules.receivers, *rules.calls]
    findings.loaded["controls"] = list(rules.controls)

    rule_warnings: dict[str, str] = {}
    if lake is not None and (rules.alarms or rules.results):
        with findings.recording_error():
            rule_warnings = _describe_blind_rules(rules, directory, lake, job_tables)
            findings.warnings += _describe_unmatched_exports(document, rules, lake, job_tables)
    if lake is not None:
        with findings.recording_error():
            findings.warnings += _describe_abandoned_targets(document, rules, lake)

    if outline is not None:
        findings.warnings += describe_misspelled_calls(document, rules, outline.functions)
        with (
            findings.recording_error(),
            open_commits(outline.scratch_lake) as scratch,
            open_commits(lake or outline.scratch_lake) as commits,
        ):
            tables = ProjectTables(scratch.snapshot(), outline.other_tables)
            readings = commits.snapshot()
            # A rule gets one warning, and what the files prove is the more exact one.
            rule_warnings |= describe_unworkable_rules(rules, tables, readings)
            findings.warnings += describe_unworkable_exports(document, rules, tables)
            findings.warnings += describe_pattern_confirmations(document, rules, readings)

    findings.warnings += _locate_rule_warnings(document, rule_warnings)
    return findings


def _locate_rule_warnings(document: TomlFile, warnings: Mapping[str, str]) -> list[str]:
    """Put the line of its rule before each warning. `warnings` has them by the rule's name."""
    if not warnings:
        return []

    names = [table.get("name") if isinstance(table, dict) else None for table in document.tables["alarms"]]
    return [f"{document.location('alarms', names.index(name))}: {warning}" for name, warning in warnings.items()]


def _describe_abandoned_targets(document: TomlFile, rules: AlarmConfig, lake: str) -> list[str]:
    """Warn of each actuator that an alarm or a person holds, and that these settings no longer control."""
    with open_commits(lake) as commits:
        declarations, targets = load_controls(commits.snapshot())

    invalid = document.tables.get("controls", {}).keys() - rules.controls.keys()
    warnings = []
    for target in targets:
        is_active = target.state != State.REMOVED and target.source not in (Source.NONE, Source.DEFAULT)
        if is_active and target.control not in invalid and not _is_declared(target, rules):
            outcome = "its actuator will stay as it is; set it to a safe value first"
            declaration = declarations.get(target.control)
            if declaration is not None and declaration.default == OFF and not target.forced_by:
                outcome = "its actuator will get off, unless the device gains another control"
            warnings.append(
                f"{document.path}: control {target.control} on {target.device} is wanted {format_value(target.wanted)} "
                f"but is no longer in the settings, so {outcome}"
            )
    return warnings


def _is_declared(target: TargetRecord, rules: AlarmConfig) -> bool:
    """Return True if a control has the target's device, and its name or its actuator."""
    return any(
        control.name == target.control or identify_actuator(control) == get_actuator(target)
        for control in rules.controls.values()
        if control.matches(target.device)
    )


def _check_chat_urls(document: TomlFile, rules: AlarmConfig) -> Findings:
    findings = Findings()
    for name, receiver in rules.receivers.items():
        if receiver.kind != "chat":
            continue

        location = document.location("to", name, "chat")
        for place in receiver.places:
            try:
                targets = count_targets(load_services(place, receiver.folder))
            except StopError as error:  # The alarm service may have secrets and packages that this process lacks.
                findings.notes.append(f"{location}: a chat URL of {name} was not checked: {error}")
                continue
            if targets > 1:
                findings.warnings.append(
                    f"{location}: a chat URL of {name} has {targets} targets, and if one fails, the others get its "
                    "messages again; write a list with one URL for each target"
                )
    return findings


def _describe_local_receivers(document: TomlFile, rules: AlarmConfig) -> list[str]:
    warnings = []
    for name, receiver in rules.receivers.items():
        addresses = [*receiver.server.split(","), receiver.mail.get("server", "")]
        if receiver.kind in ("http", "chat"):
            addresses += receiver.places

        if receiver.kind == "file" or any(map(_is_loopback_address, addresses)):
            place = "a file" if receiver.kind == "file" else "a loopback address"
            warnings.append(
                f"{document.location('to', name)}: receiver {name} has {place}, so its messages go to "
                "whichever host of the cluster runs the alarms; use an address that is the same from every host"
            )

    for name, control in rules.controls.items():
        if _is_loopback_address(control.server):
            warnings.append(
                f"{document.location('controls', name, 'server')}: control {name} has a loopback address, "
                "so its commands go to whichever host runs the alarms; remove server to use the brokers of all hosts"
            )
    return warnings


def _is_loopback_address(address: str) -> bool:
    """A secret that holds an address is not looked up."""
    try:
        return is_loopback(urlsplit(address.strip() if "://" in address else f"//{address.strip()}").hostname or "")
    except ValueError:
        return False


def _describe_blind_rules(
    rules: AlarmConfig, directory: Path, lake: str, job_tables: Collection[str]
) -> dict[str, str]:
    """Return a warning for each rule that watches nothing in the lake, by its name."""
    with open_commits(lake) as commits:
        snapshot = commits.snapshot()
        coverages = measure_coverage(snapshot, rules, read_presence(directory, rules))
        # The table of a new job does not exist until the job has run.
        future_tables = set(job_tables) - list_queryable_tables(snapshot)

    references = list_rule_references(rules)
    waiting = {one.setting for one in references if one.kind is Kind.TABLE and one.name in future_tables}
    warnings = {}
    for name, coverage in coverages.items():
        rule = rules.alarms[name]
        if coverage.warning and rule.stream not in future_tables and format_rule_setting(rule) not in waiting:
            warnings[name] = coverage.warning
    return warnings


def _describe_unmatched_exports(
    document: TomlFile, rules: AlarmConfig, lake: str, job_tables: Collection[str]
) -> list[str]:
    references = [reference for reference in list_rule_references(rules) if reference.setting == "[[results]]"]
    with open_commits(lake) as commits:
        unmatched = check_names(commits.snapshot(), references)
    return [f"{document.location('results')}: {name}" for name in unmatched if name.name not in job_tables]
