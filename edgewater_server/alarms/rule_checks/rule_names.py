"""List the tables and readings that alarm rules and results name (see `lake.names`)."""

from functools import lru_cache

from edgewater.errors import RejectError, quote_value
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.exports.row_queries import build_export_query
from lake.names.references import Kind, Reference, list_query_references


def format_rule_setting(rule: AlarmRule) -> str:
    """Return the words by which a warning names `rule`."""
    return f"alarm {quote_value(rule.name)}"


@lru_cache(1)
def list_rule_references(rules: AlarmConfig) -> tuple[Reference, ...]:
    """Return the names in all rules and results. They are parsed once for each version of the file."""
    references = []
    for alarm in rules.alarms.values():
        setting = format_rule_setting(alarm)
        if alarm.stream:
            continue  # `coverage.py` checks the stream together with the column.
        if alarm.reading:
            kind = Kind.ANY_READING if alarm.kind == RuleKind.NO_DATA or alarm.equals else Kind.READING
            references.append(Reference(setting, kind, alarm.reading))
        elif alarm.sql:
            references += _list_references(setting, alarm.sql)
    for result in rules.results:
        references += _list_references("[[results]]", build_export_query(result))
    return tuple(references)


def _list_references(setting: str, sql: str) -> list[Reference]:
    try:
        return list_query_references(setting, sql)
    except RejectError:
        return []  # The query also fails when it runs, and is reported as a problem then.
