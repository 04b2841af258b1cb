"""Check the alarm rules, receivers and controls of a settings file. This executes the files of Python receivers."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from pathlib import Path
from urllib.parse import urlsplit

from edgewater.errors import StopError
from edgewater.settings.error_collection import collect_errors
from edgewater.settings.toml_file import TomlFile
from edgewater.system.network.listen_addresses import is_loopback
from edgewater.text.durations import collect_duration_warnings
from edgewater_server.alarms.audiences import check_audiences
from edgewater_server.alarms.controls.renames import get_actuator, identify_actuator
from edgewater_server.alarms.controls.tables import Source, State, TargetRecord, format_value, load_controls
from edgewater_server.alarms.coverage import measure_coverage
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.control_warnings import check_controls
from edgewater_server.alarms.definition.rule_names import format_rule_setting, list_rule_references
from edgewater_server.alarms.mapped_words import check_mapped_words
from edgewater_server.alarms.receivers.chat import count_targets, load_services
from edgewater_server.alarms.rule_watch import read_presence
from lake.commits import open_commits
from lake.names.checker import check_names
from lake.names.references import Kind, list_queryable_tables
from stream_jobs.cluster_hosts import read_cluster

from .call_receivers import describe_competing_calls
from .findings import Findings

__all__ = ["check_alarms"]


def check_alarms(file: Path, directory: Path, lake: str | None, job_tables: Collection[str]) -> Findings:
    """Return all errors and, if there is a lake, a warning for each valid rule that watches nothing."""
    findings = Findings()
    with collect_errors() as errors, collect_duration_warnings() as warnings:
        findings = _load_and_measure(file, directory, lake, job_tables)
    findings.errors += errors
    findings.warnings += warnings
    return findings


def _load_and_measure(file: Path, directory: Path, lake: str | None, job_tables: Collection[str]) -> Findings:
    rules = AlarmConfig(file)
    findings = Findings()
    findings.errors += rules.address_errors
    findings.warnings += [f"{file}: {notice['text']}" for notice in check_audiences(rules)]
    findings.warnings += _describe_missed_words(file, rules)
    findings.warnings += check_controls(rules, file)
    findings.warnings += describe_competing_calls(file, rules)
    findings.add(_check_chat_urls(file, rules))
    with contextlib.suppress(StopError):  # `check_project` reports a damaged list of hosts.
        if read_cluster(directory) is not None:
            findings.warnings += _describe_local_receivers(file, rules)
    findings.loaded["alarm rules"] = list(rules.alarms)
    findings.loaded["receivers"] = [*rules.receivers, *rules.calls]
    findings.loaded["controls"] = list(rules.controls)
    if lake is not None and (rules.alarms or rules.results):
        with findings.recording_error():
            findings.warnings += _describe_blind_rules(TomlFile.read(file), rules, directory, lake, job_tables)
    if lake is not None:
        with findings.recording_error():
            findings.warnings += _describe_abandoned_targets(TomlFile.read(file), rules, lake)
    return findings


def _describe_abandoned_targets(document: TomlFile, rules: AlarmConfig, lake: str) -> list[str]:
    """Warn of each actuator that an alarm or a person holds, and that these settings no longer control."""
    with open_commits(lake) as commits:
        _, targets = load_controls(commits.snapshot())

    invalid = document.tables.get("controls", {}).keys() - rules.controls.keys()
    warnings = []
    for target in targets:
        is_active = target.state != State.REMOVED and target.source not in (Source.NONE, Source.DEFAULT)
        if is_active and target.control not in invalid and not _is_declared(target, rules):
            warnings.append(
                f"{document.path}: control {target.control} on {target.device} is wanted {format_value(target.wanted)} "
                "but is no longer in the settings, so its actuator will stay as it is; set it to a safe value first"
            )
    return warnings


def _is_declared(target: TargetRecord, rules: AlarmConfig) -> bool:
    """Return True if a control has the target's device, and its name or its actuator."""
    return any(
        control.name == target.control or identify_actuator(control) == get_actuator(target)
        for control in rules.controls.values()
        if control.matches(target.device)
    )


def _check_chat_urls(file: Path, rules: AlarmConfig) -> Findings:
    findings = Findings()
    for name, receiver in rules.receivers.items():
        if receiver.kind != "chat":
            continue

        location = TomlFile.read(file).location("to", name, "chat")
        for place in receiver.places:
            try:
                targets = count_targets(load_services(place))
            except StopError as error:  # The alarm service may have secrets and packages that this process lacks.
                findings.notes.append(f"{location}: a chat URL of {name} was not checked: {error}")
                continue
            if targets > 1:
                findings.warnings.append(
                    f"{location}: a chat URL of {name} has {targets} targets, and if one fails, the others get its "
                    "messages again; write a list with one URL for each target"
                )
    return findings


def _describe_local_receivers(file: Path, rules: AlarmConfig) -> list[str]:
    warnings = []
    for name, receiver in rules.receivers.items():
        addresses = [*receiver.server.split(","), receiver.mail.get("server", "")]
        if receiver.kind in ("http", "chat"):
            addresses += receiver.places

        if receiver.kind == "file" or any(map(_is_loopback_address, addresses)):
            place = "a file" if receiver.kind == "file" else "a loopback address"
            warnings.append(
                f"{TomlFile.read(file).location('to', name)}: receiver {name} has {place}, so its messages go to "
                "whichever host of the cluster runs the alarms; use an address that is the same from every host"
            )

    for name, control in rules.controls.items():
        if _is_loopback_address(control.server):
            warnings.append(
                f"{TomlFile.read(file).location('controls', name, 'server')}: control {name} has a loopback address, "
                "so its commands go to whichever host runs the alarms; remove server to use the brokers of all hosts"
            )
    return warnings


def _is_loopback_address(address: str) -> bool:
    """A secret that holds an address is not looked up."""
    try:
        return is_loopback(urlsplit(address.strip() if "://" in address else f"//{address.strip()}").hostname or "")
    except ValueError:
        return False


def _describe_missed_words(file: Path, rules: AlarmConfig) -> list[str]:
    warnings = check_mapped_words(rules, file)
    if not warnings:
        return []

    document = TomlFile.read(file)
    names = [table.get("name") if isinstance(table, dict) else None for table in document.tables["alarms"]]
    return [f"{document.location('alarms', names.index(name))}: {warning}" for name, warning in warnings.items()]


def _describe_blind_rules(
    document: TomlFile, rules: AlarmConfig, directory: Path, lake: str, job_tables: Collection[str]
) -> list[str]:
    references = list_rule_references(rules)
    with open_commits(lake) as commits:
        snapshot = commits.snapshot()
        coverages = measure_coverage(snapshot, rules, read_presence(directory, rules))
        # The table of a new job does not exist until the job has run.
        future_tables = set(job_tables) - list_queryable_tables(snapshot)
        of_results = [reference for reference in references if reference.setting == "[[results]]"]
        unmatched = [name for name in check_names(snapshot, of_results) if name.name not in future_tables]

    waiting = {one.setting for one in references if one.kind is Kind.TABLE and one.name in future_tables}
    warnings = [f"{document.location('results')}: {name}" for name in unmatched]
    for number, table in enumerate(document.tables.get("alarms", ()) if coverages else ()):
        name = table.get("name") if isinstance(table, dict) else None
        if not isinstance(name, str) or name not in coverages:
            continue  # The rule is invalid.
        rule = rules.alarms[name]
        warning = coverages.pop(name).warning
        if warning and rule.stream not in future_tables and format_rule_setting(rule) not in waiting:
            warnings.append(f"{document.location('alarms', number)}: {warning}")
    return warnings
