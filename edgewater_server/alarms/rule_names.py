"""List the tables and readings that alarm rules and results name (see `lake.names`)."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from edgewater.errors import RejectError, quote_value
from lake.commits import Commits
from lake.names.references import Kind, Reference, list_query_references
from lake.names.watch import NameWatch

from .config import AlarmConfig
from .result_export import SENT_ROWS, build_export_query
from .table import ALARMS, CALLS, MESSAGES

__all__ = ["RuleNameWatch", "list_rule_references"]


@lru_cache(1)
def list_rule_references(rules: AlarmConfig) -> tuple[Reference, ...]:
    """Return the names in all rules and results. They are parsed once for each version of the file."""
    references = []
    for alarm in rules.alarms.values():
        setting = f"alarm {quote_value(alarm.name)}"
        if alarm.reading:
            references.append(Reference(setting, Kind.READING, alarm.reading))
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


class RuleNameWatch(NameWatch):
    """Checks the rules that `get_rules` returns, which change when their file is saved."""

    def __init__(self, lake: Commits, get_rules: Callable[[], AlarmConfig]) -> None:
        super().__init__(lake, lambda _: list_rule_references(get_rules()))

    def fields(self) -> dict[str, Any]:
        """Add the tables that this service writes: other settings may name them before they have rows."""
        return {**super().fields(), "declared_tables": [ALARMS, CALLS, MESSAGES, SENT_ROWS]}
