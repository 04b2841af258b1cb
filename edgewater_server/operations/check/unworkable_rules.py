"""Warn of the alarm rules, exports and calls that the project's own files show to be wrong."""

import re
from collections.abc import Collection, Iterator

from edgewater.errors import RejectError, quote_value
from edgewater.settings.toml_file import TomlFile
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, ResultExport
from edgewater_server.alarms.evaluation.value_sources import explain_changing_rows
from edgewater_server.alarms.exports.row_queries import build_export_query
from edgewater_server.alarms.rule_checks.rule_names import format_rule_setting
from lake.names.checker import find_literal_patterns
from lake.names.references import Kind, Reference, list_query_references
from lake.snapshots.internal_snapshot import InternalSnapshot

from .project_tables import ProjectTables

_SERIAL_PART = re.compile(r"\d+|[_.-][a-zA-Z]$")
"""What tells `relay1` from `relay2`, or `valve_a` from `valve_b`."""


def describe_unworkable_rules(rules: AlarmConfig, tables: ProjectTables, readings: InternalSnapshot) -> dict[str, str]:
    """Return a warning for each rule that can never fire, by its name. `readings` has the readings that exist."""
    warnings = {}
    for rule in rules.alarms.values():
        setting = format_rule_setting(rule)
        references = [Reference(setting, Kind.ANY_READING, rule.reading)]
        try:
            if rule.sql:
                references += list_query_references(setting, rule.sql)
            reason = _explain_rule(rule, tables)
        except RejectError:
            reason = f"{quote_value(rule.table)} cannot be the name of a table"  # `sql` has been parsed before.

        if reason:
            warnings[rule.name] = f"{setting} can never fire: {reason}"
        elif patterns := find_literal_patterns(readings, references):
            warnings[rule.name] = str(patterns[0])
    return warnings


def _explain_rule(rule: AlarmRule, tables: ProjectTables) -> str:
    if rule.stream:
        is_query = tables.is_query(rule.stream)
        return explain_changing_rows(rule.stream) if is_query else tables.explain_job_name(rule.stream)
    if rule.table:
        return _explain_watched_table(rule.table.lower(), tables)
    if not rule.sql:
        return ""  # The rule watches readings or problems.

    schema = tables.find_columns(rule.sql)
    if schema is None:
        return tables.explain_failure(rule.sql)
    if "device" not in schema.names:
        return "the query has no column named device; add one to its SELECT"
    return ""


def _explain_watched_table(table: str, tables: ProjectTables) -> str:
    schema = tables.find_table_columns(table)
    if schema is None:
        return tables.explain_job_name(table)

    columns = {name.lower() for name in schema.names}
    if missing := [name for name in ("device", "ts") if name not in columns]:
        return f"a rule with table needs the columns device and ts, and {table} has no {' and no '.join(missing)}"
    return ""


def describe_unworkable_exports(document: TomlFile, rules: AlarmConfig, tables: ProjectTables) -> Iterator[str]:
    """Warn of each export whose query cannot run."""
    for result in rules.results:
        if reason := tables.explain_failure(build_export_query(result)):
            yield f"{_locate_export(document, result)}: the export of {result.table} can send nothing: {reason}"


def _locate_export(document: TomlFile, result: ResultExport) -> str:
    for number, table in enumerate(document.tables["results"]):
        has_name = str(table.get("table")).lower() == result.table
        if has_name and (table.get("where") or "true") == result.where:
            return document.location("results", number)
    return document.location("results")


def describe_pattern_confirmations(document: TomlFile, rules: AlarmConfig, readings: InternalSnapshot) -> Iterator[str]:
    """Warn of each control whose `confirm` is written as a pattern."""
    for name, control in rules.controls.items():
        reference = Reference(f"control {name}", Kind.ANY_READING, control.confirm)
        for warning in find_literal_patterns(readings, [reference]):
            yield f"{document.location('controls', name, 'confirm')}: {warning}"


def describe_misspelled_calls(document: TomlFile, rules: AlarmConfig, functions: Collection[str]) -> Iterator[str]:
    """Warn of each call that nearly names one of the project's `functions`. Others may be deployed later."""
    calls = {("to", name): receiver.function.partition("/")[0] for name, receiver in rules.calls.items()}
    calls |= {("controls", name): control.function for name, control in rules.controls.items() if control.call}

    for (section, name), called in calls.items():
        similar = [function for function in functions if _is_typing_error(called, function)]
        if similar and called not in functions:
            yield (
                f"{document.location(section, name, 'call')}: [{section}.{name}] calls {quote_value(called)}, which "
                f"is not a function of this project; did you mean {quote_value(similar[0])}?"
            )


def _is_typing_error(typed: str, meant: str) -> bool:
    """Return True if the names differ only in case, in one letter, or in the order of two adjacent letters."""
    if _SERIAL_PART.sub("", typed) == _SERIAL_PART.sub("", meant):
        return False

    typed, meant = typed.lower(), meant.lower()
    while typed and typed[:1] == meant[:1]:
        typed, meant = typed[1:], meant[1:]

    is_replaced = typed[1:] == meant[1:]
    is_added_or_left_out = typed[1:] == meant or typed == meant[1:]
    is_swapped = typed[:2] == meant[:2][::-1] and typed[2:] == meant[2:]
    return is_replaced or is_added_or_left_out or is_swapped
