"""Parse and validate the condition of an alarm rule. keys.py lists the keys."""

import math
import re
from enum import Enum
from typing import Any, NamedTuple

from edgewater.errors import quote_value
from edgewater.protocol.reading_values import NO_READING, convert_message_text, is_id_with_text, to_reading_value
from edgewater.protocol.streams import READINGS
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_table import TomlTable
from edgewater.text.numbers import format_exact, format_number
from edgewater.text.units import format_duration
from lake.snapshots.saved_queries import parse_query
from lake.tables.sql_quoting import quote_identifier

from .config_types import FIELD, Change, RuleKind, parse_seconds
from .keys import RULE_KEYS

_FIELDS = ("name", "device", "site", "reading", "value", "unit", "bound", "since")
_WITHIN_S_MAX = 3600
_TIMES_MAX = 60
_FAST_QUERY_INTERVAL_S = 5.0
_SOURCE_KEYS = ("reading", "stream")
_TIMING_KEYS = ("for", "times", "holds", "ends_after")
_HYSTERESIS_KEYS = ("ends_below", "ends_above")
_EVENT_KEYS = ("lasts", "merge_within")


class _Condition(Enum):
    """A kind of condition. Its value is the keys that may be used with it."""

    THRESHOLD = (*_SOURCE_KEYS, "above", "below", *_HYSTERESIS_KEYS, *_TIMING_KEYS, *_EVENT_KEYS)
    EQUALS = ("equals", *_SOURCE_KEYS, *_TIMING_KEYS, *_EVENT_KEYS)
    NOT_EQUALS = ("not_equals", *_SOURCE_KEYS, *_TIMING_KEYS, *_EVENT_KEYS)
    NO_DATA = ("silent", *_SOURCE_KEYS, "together")
    RISE = ("rises", *_SOURCE_KEYS, "within", "for", "ends_after")
    FALL = ("falls", *_SOURCE_KEYS, "within", "for", "ends_after")
    QUERY = ("sql", "for", "ends_after")
    TABLE = ("table", "ends_after")
    PROBLEM = ("problems", "for", "ends_after")


_CONDITIONS = {
    "above": _Condition.THRESHOLD,
    "below": _Condition.THRESHOLD,
    "equals": _Condition.EQUALS,
    "not_equals": _Condition.NOT_EQUALS,
    "silent": _Condition.NO_DATA,
    "rises": _Condition.RISE,
    "falls": _Condition.FALL,
    "sql": _Condition.QUERY,
    "table": _Condition.TABLE,
    "problems": _Condition.PROBLEM,
}
"""The condition that each key selects."""


def list_conditions(key: str) -> list[str]:
    """Return the keys that select a condition with which `key` may be used."""
    return [name for name, condition in _CONDITIONS.items() if key in condition.value]


class _Limit(NamedTuple):
    """One side of a threshold. `direction` is 1 if higher values are worse, and -1 if lower values are."""

    key: str
    registry_name: str
    end_key: str
    direction: int


_LIMITS = (_Limit("above", "high", "ends_below", 1), _Limit("below", "low", "ends_above", -1))


def parse_condition(table: TomlTable) -> dict[str, Any]:
    """Return the fields of an AlarmRule that say when it fires. Raise SettingsError if the condition is invalid."""
    condition = _identify_condition(table)
    needs_reading = "reading" in condition.value and condition is not _Condition.NO_DATA
    if (needs_reading or "reading" in table) and not table.text("reading"):
        table.fail('the reading is missing; write reading = "..."')
    if condition is not _Condition.QUERY:  # The text of a query may name any of its columns.
        _check_text_fields(table)

    specific = _parse_specific_fields(table, condition)
    if "lasts" in table:
        specific |= _parse_event_fields(table, specific["condition"])
    elif "merge_within" in table:
        table.fail('merge_within needs lasts, which makes each match an event; add lasts = "5m"', "merge_within")

    common = {
        "reading": table.text("reading"),
        "stream": _parse_stream(table),
        "hold_s": parse_seconds(table, "for"),
        "ends_after_s": parse_seconds(table, "ends_after"),
        "text": table.text("text"),
    }
    return common | specific


def _identify_condition(table: TomlTable) -> _Condition:
    """Return the rule's only condition, after checking that all keys of the rule may be used with it."""
    selecting_keys = [key for key in _CONDITIONS if key in table]
    conditions = {_CONDITIONS[key] for key in selecting_keys}
    if len(conditions) != 1:
        table.fail(
            "an alarm needs exactly one condition: "
            "above and below, equals, not_equals, rises, falls, silent, sql, table or problems"
        )

    condition = conditions.pop()
    for key in table.values:
        if key not in condition.value and key not in RULE_KEYS:
            table.fail(f"{key} cannot be used with {selecting_keys[-1]}", key)
    return condition


def _parse_stream(table: TomlTable) -> str:
    """Return the table whose column the rule watches, or an empty string if it watches a reading."""
    stream = table.text("stream").lower()
    if stream and not table.text("reading"):
        table.fail('the column of the stream is missing; write reading = "..."', "stream")
    return "" if stream == READINGS else stream


def _describe_reading(table: TomlTable) -> str:
    stream = _parse_stream(table)
    return f"{stream}.{table.text('reading')}" if stream else table.text("reading")


def _check_text_fields(table: TomlTable) -> None:
    fields = (*_FIELDS, "problem") if "problems" in table else _FIELDS
    for field in FIELD.findall(table.text("text")):
        if field not in fields and not field.startswith("label."):
            table.fail(f"there is no field {{{field}}}; {suggest_name(field, fields, 'there are')}", "text")


def _parse_specific_fields(table: TomlTable, condition: _Condition) -> dict[str, Any]:
    """Return the fields of the AlarmRule that depend on the condition. They override the common fields."""
    if condition is _Condition.THRESHOLD:
        return _parse_threshold_condition(table)
    if condition in (_Condition.EQUALS, _Condition.NOT_EQUALS):
        return _parse_state_condition(table, is_negated=condition is _Condition.NOT_EQUALS)
    if condition is _Condition.NO_DATA:
        return _parse_no_data_condition(table)
    if condition is _Condition.QUERY:
        return _parse_query_condition(table)
    if condition is _Condition.TABLE:
        return _parse_table_condition(table)
    if condition is _Condition.PROBLEM:
        return _parse_problem_condition(table)
    return _parse_change_condition(table, rises=condition is _Condition.RISE)


def _parse_threshold_condition(table: TomlTable) -> dict[str, Any]:
    holds = table.flag("holds") if "holds" in table else None
    fields: dict[str, Any] = {"kind": RuleKind.THRESHOLD, "holds": holds}
    registered = []
    for limit in _LIMITS:
        if table.values.get(limit.key) == limit.registry_name:
            registered.append(limit.registry_name)  # Each device has its own threshold in the registry.
        else:
            fields[limit.key] = table.number(limit.key)
        fields[limit.end_key] = _parse_end_value(table, limit, threshold=fields.get(limit.key))
    fields["registered"] = tuple(registered)

    if holds and "ends_after" in table:
        table.fail("ends_after cannot be used with holds", "ends_after")
    if "times" in table:
        fields["times"] = _parse_times(table)
    words = [f"{key} {table.values[key]}" for key in ("above", "below", "for", "times") if key in table]
    fields["condition"] = " ".join([_describe_reading(table), *words])
    return fields


def _parse_state_condition(table: TomlTable, *, is_negated: bool) -> dict[str, Any]:
    state_key, verb = ("not_equals", "is not") if is_negated else ("equals", "equals")
    states = table.values[state_key]
    if not isinstance(states, list) or not states:
        states = [states]  # An empty list is then refused like any other invalid state.
    equals = [value for state in states for value in _list_stored_forms(table, state_key, state)]

    timing = [f"{key} {table.values[key]}" for key in ("for", "times") if key in table]
    return {
        "kind": RuleKind.THRESHOLD,
        "equals": tuple(equals),
        "is_negated": is_negated,
        "is_state": True,
        "holds": table.flag("holds") if "holds" in table else "times" not in table,
        "times": _parse_times(table) if "times" in table else None,
        "condition": " ".join([_describe_reading(table), verb, " or ".join(map(quote_value, states)), *timing]),
    }


def _parse_event_fields(table: TomlTable, description: str) -> dict[str, Any]:
    for key in (*_TIMING_KEYS, *_HYSTERESIS_KEYS):
        if key in table:
            table.fail(
                f"{key} cannot be used with lasts, which raises an alarm for each match; remove one of them", key
            )

    lasts_s = parse_seconds(table, "lasts", between=("1s", "1d"))
    description += f" lasts {table.values['lasts']}"
    merge_within_s = 0.0
    if "merge_within" in table:
        # A run is kept for at least a minute, for its rate limit. A longer period would need more state.
        merge_within_s = parse_seconds(table, "merge_within", between=("0s", "1m"))
        description += f" merge_within {table.values['merge_within']}"
    return {"lasts_s": lasts_s, "merge_within_s": merge_within_s, "holds": False, "condition": description}


def _list_stored_forms(table: TomlTable, key: str, state: object) -> list[float | str]:
    """Return the values as which a state may be stored. "off" and "7" are texts in a column, but may become numbers."""
    reading = NO_READING
    if isinstance(state, str | int | float):
        with table.errors_at(key):
            reading = convert_message_text(state) if isinstance(state, str) else to_reading_value(state)
    if reading == NO_READING:
        table.fail(f'{key} has {quote_value(state)}; write a text such as "FAULT", a number or a list', key)

    if isinstance(state, str) and is_id_with_text(state):
        return [state]  # Other ids have the same number.

    text = state if isinstance(state, str) else reading.text
    return [value for value in (reading.number, text) if value is not None]


def _parse_end_value(table: TomlTable, limit: _Limit, threshold: float | None) -> float | None:
    """Return the value at which an alarm for `limit` clears, if the rule gives one."""
    key = limit.end_key
    clears_at = table.number(key)
    if clears_at is None:
        return None
    if limit.key not in table:
        table.fail(f"{key} needs {limit.key}", key)
    if threshold is not None and (clears_at - threshold) * limit.direction > 0:
        conflict = f"{key} = {format_exact(clears_at)} is beyond the limit {format_exact(threshold)}"
        table.fail(f"{conflict}: the alarm would clear too early", key)
    return clears_at


def _parse_times(table: TomlTable) -> tuple[int, int]:
    """Parse "3 of 5" into the number of values that must cross the threshold, and the number that is looked at."""
    match = re.fullmatch(r"(\d\d?) of (\d\d?)", table.text("times"))
    is_combined = "for" in table or "holds" in table
    if match is None or is_combined or not 1 <= int(match[1]) <= int(match[2]) <= _TIMES_MAX:
        table.fail(
            f'write times = "3 of 5" (at most {_TIMES_MAX} values), and do not combine it with for or holds', "times"
        )
    return int(match[1]), int(match[2])


def _parse_no_data_condition(table: TomlTable) -> dict[str, Any]:
    if table.values["silent"] == "usual":
        silent_s = None
        description = "silent for longer than usual"
    else:
        silent_s = parse_seconds(table, "silent")
        description = f"silent for {format_number(silent_s)} s"
    if table.text("reading"):
        description = f"{_describe_reading(table)} {description}"

    together = table.text("together") or "site"
    if together not in ("site", "none") and not together.startswith("label."):
        table.fail(f'together is {quote_value(together)}; write "site", "label.NAME" or "none"', "together")
    return {"kind": RuleKind.NO_DATA, "silent_s": silent_s, "together": together, "condition": description}


def _parse_query_condition(table: TomlTable) -> dict[str, Any]:
    sql = table.text("sql")
    with table.errors_at("sql"):
        parse_query("the query", sql)
    return {"kind": RuleKind.QUERY, "sql": sql, "condition": "a query"}


def _parse_table_condition(table: TomlTable) -> dict[str, Any]:
    duration_s = parse_seconds(table, "ends_after")
    if not duration_s:
        table.fail('specify how long a row keeps the alarm open: ends_after = "1d"', "table")
    watched_table = table.text("table")
    return {
        "kind": RuleKind.QUERY,
        "sql": f"SELECT device, ts FROM {quote_identifier(watched_table)}",  # noqa: S608 - quoted
        "table": watched_table,
        "lasts_s": duration_s,
        "every_s": _FAST_QUERY_INTERVAL_S,
        "ends_after_s": 0.0,  # The condition already holds for that long.
        "condition": f"a row in {watched_table}",
    }


def _parse_problem_condition(table: TomlTable) -> dict[str, Any]:
    if not table.flag("problems"):
        table.fail("problems = false watches nothing; write problems = true, or remove the rule", "problems")

    hold_s = parse_seconds(table, "for", "5m")
    return {
        "kind": RuleKind.PROBLEM,
        "hold_s": hold_s,
        "ends_after_s": parse_seconds(table, "ends_after", "30s"),
        "condition": f"a problem for {format_duration(hold_s)}",
        "text": table.text("text") or "{problem}",
    }


def _parse_change_condition(table: TomlTable, *, rises: bool) -> dict[str, Any]:
    key = "rises" if rises else "falls"
    amount = table.number(key) or 0.0
    within_s = parse_seconds(table, "within")
    if not (0 < within_s <= _WITHIN_S_MAX and 0 <= amount < math.inf):
        table.fail(f'write {key} = 5 and within = "10m" (at most one hour)', key)

    description = f"{key} by more than {format_exact(amount)} within {table.text('within')}"
    default_text = f"{{name}}: {{reading}} {description}, to {{value}} {{unit}}"
    return {
        "kind": RuleKind.QUERY,
        "change": Change(rises, amount, within_s, parse_seconds(table, "for")),
        "every_s": min(_FAST_QUERY_INTERVAL_S, within_s / 4),
        "condition": f"{_describe_reading(table)} {description}",
        "text": table.text("text") or default_text,
    }
