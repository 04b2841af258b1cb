"""Parse and validate the alarm rules, receivers and results of a settings file. docs/alarms.md describes the format.

Guarantees: a file with any error is rejected completely.

Limits: ALARMS_MAX alarm rules and RECEIVERS_MAX receivers.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from edgewater.errors import SettingsError, quote_value
from edgewater.settings.display import load_timezone
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater_server.gateway.call_rules import parse_call_rules
from lake.query.saved_queries import parse_query

from .config_types import FIELD, AlarmRule, DeviceFilter, Receiver, ResultExport, parse_seconds
from .query_rules import build_change_query, build_recent_rows_query
from .receiver_config import BROKER_KEYS, ReceiverParser
from .schedules import WeeklySchedule

__all__ = ["HOME_ASSISTANT", "AlarmConfig"]

ALARMS_MAX = 10_000
RECEIVERS_MAX = 1000
HOME_ASSISTANT = "[home_assistant]"
"""The receiver name under which Home Assistant's messages are queued."""
_DEVICE_FILTER_KEYS = ("device", "site", "label")
_COMMON_KEYS = ("name", *_DEVICE_FILTER_KEYS, "hours", "severity", "text", "to")
_THRESHOLD_KEYS = ("reading", "above", "below", "ends_below", "ends_above", "for", "times", "holds", "ends_after")
_CONDITIONS = {
    "above": _THRESHOLD_KEYS,
    "below": _THRESHOLD_KEYS,
    "silent": ("silent", "together"),
    "rises": ("rises", "reading", "within", "for", "ends_after"),
    "falls": ("falls", "reading", "within", "for", "ends_after"),
    "sql": ("sql", "for", "ends_after"),
    "table": ("table", "ends_after"),
}
"""The keys that may be used with each condition."""
_KEYS = tuple(dict.fromkeys([*_COMMON_KEYS, *(key for keys in _CONDITIONS.values() for key in keys)]))
_FIELDS = ("name", "device", "site", "reading", "value", "unit", "bound", "since")
_WITHIN_S_MAX = 3600
_FAST_QUERY_INTERVAL_S = 5.0


class AlarmConfig:
    """The alarm rules, receivers and results of one settings file.

    The constructor raises SettingsError for the first error, with the file and the line. Receivers' addresses that
    cannot work are listed in `address_errors` instead.
    """

    def __init__(self, file: Path) -> None:
        document = TomlFile.read(file)
        top = TomlTable(document, document.tables, None)
        receiver_tables = top.table("to")
        alarms = top.tables("alarms", _KEYS)
        if len(alarms) > ALARMS_MAX or len(receiver_tables.values) > RECEIVERS_MAX:
            raise SettingsError(f"{file}: at most {ALARMS_MAX} alarms and {RECEIVERS_MAX} receivers are allowed")
        self.zone = _parse_time_zone(top.table("alarm", ("timezone",)))
        display_zone = load_timezone(file)
        # Schedules decide who is woken when, so they do not follow a setting for display.
        self.message_zone = self.zone or (ZoneInfo(display_zone) if display_zone else None)
        receivers = ReceiverParser(top, file.parent, self._parse_schedule)
        self.receivers = receivers.parse_receivers()
        self.address_errors = receivers.address_errors
        self.calls = receivers.parse_call_receivers()
        self.call_rules = parse_call_rules(top) if self.calls else []
        self.alarms: dict[str, AlarmRule] = {}
        for table in alarms:
            alarm = self._parse_rule(table)
            if self.alarms.setdefault(alarm.name, alarm) is not alarm:
                table.fail(f"there are two alarms named {quote_value(alarm.name)}; rename one", "name")
        self.results = [
            result for table in top.tables("results", ("table", "to", "where")) for result in self._parse_results(table)
        ]
        self.home_assistant: DeviceFilter | None = None
        if "home_assistant" in top:
            table = top.table("home_assistant", (*BROKER_KEYS, "prefix", *_DEVICE_FILTER_KEYS))
            self.home_assistant = _parse_device_filter(table)
            prefix = table.text("prefix") or "homeassistant"
            self.receivers[HOME_ASSISTANT] = Receiver(
                HOME_ASSISTANT, "mqtt", (prefix,), **receivers.parse_broker(table)
            )

    def _parse_schedule(self, table: TomlTable, key: str) -> WeeklySchedule | None:
        if not (texts := table.texts(key)):
            return None
        if self.zone is None:
            table.fail(f'{key} needs a time zone; write a section [alarm] with timezone = "Europe/Vienna"', key)
        with table.errors_at(key):
            return WeeklySchedule(texts, self.zone)

    def _parse_receiver_names(self, table: TomlTable, name: str) -> tuple[str, ...]:
        defined = self.receivers | self.calls
        if "to" not in table:
            names = ", ".join(defined) or "none yet"
            table.fail(
                f"{quote_value(name)} has no receiver: add to = ... (defined: {names}), or to = [] to only list it"
            )
        for receiver in table.texts("to"):
            if receiver not in defined:
                suggestion = suggest_name(receiver, defined, f"write a section [to.{receiver}]; there are")
                table.fail(f"there is no receiver {quote_value(receiver)}; {suggestion}", "to")
        return tuple(dict.fromkeys(table.texts("to")))

    def _parse_results(self, table: TomlTable) -> list[ResultExport]:
        name = table.text("table").lower()
        where = table.text("where") or "true"
        if not name:
            table.fail('the table is missing; write table = "..."')
        with table.errors_at("where"):
            parse_query(name, f"SELECT 1 WHERE ({where}\n)")
        for receiver in self._parse_receiver_names(table, name):
            if receiver in self.calls or self.receivers[receiver].is_person or self.receivers[receiver].over:
                table.fail(
                    f"{receiver} accepts alarms, not rows; write an alarm with table = {quote_value(name)}", "to"
                )
        return [ResultExport(name, receiver, where) for receiver in self._parse_receiver_names(table, name)]

    def _parse_rule(self, table: TomlTable) -> AlarmRule:
        if not (name := table.text("name")):
            table.fail('this alarm has no name; write name = "..."')
        conditions = {keys: key for key, keys in _CONDITIONS.items() if key in table}
        if len(conditions) != 1:
            table.fail("an alarm needs exactly one condition: above and below, rises, falls, silent, sql or table")
        ((keys, condition),) = conditions.items()
        for key in table.values:
            if key not in keys and key not in _COMMON_KEYS:
                table.fail(f"{key} cannot be used with {condition}", key)
        if "reading" in keys and not table.text("reading"):
            table.fail('the reading is missing; write reading = "..."')
        for field in FIELD.findall(table.text("text")):
            if condition != "sql" and field not in _FIELDS and not field.startswith("label."):
                table.fail(f"there is no field {{{field}}}; {suggest_name(field, _FIELDS, 'there are')}", "text")
        specific = (
            _parse_threshold_condition(table)
            if keys == _THRESHOLD_KEYS
            else _parse_no_data_condition(table)
            if condition == "silent"
            else _parse_query_condition(table)
        )
        common: dict[str, Any] = {
            "name": name,
            "to": self._parse_receiver_names(table, name),
            "severity": table.text("severity", "warning", "info", "critical"),
            "watches": _parse_device_filter(table),
            "reading": table.text("reading"),
            "hours": self._parse_schedule(table, "hours"),
            "hold_s": parse_seconds(table, "for"),
            "ends_after_s": parse_seconds(table, "ends_after"),
            "text": table.text("text"),
        }
        return AlarmRule(**common | specific)


def _parse_threshold_condition(table: TomlTable) -> dict[str, Any]:
    fields: dict[str, Any] = {"kind": "limit", "registered": (), "holds": table.flag("holds")}
    for limit, registry_limit, key, direction in (
        ("above", "high", "ends_below", 1),
        ("below", "low", "ends_above", -1),
    ):
        if table.values.get(limit) == registry_limit:
            fields["registered"] += (registry_limit,)
        else:
            fields[limit] = table.number(limit)
        clears_at = fields.setdefault(key, table.number(key))
        threshold = fields.get(limit)
        if clears_at is not None and limit not in table:
            table.fail(f"{key} needs {limit}", key)
        if clears_at is not None and threshold is not None and (clears_at - threshold) * direction > 0:
            table.fail(f"{key} = {clears_at:g} is beyond the limit {threshold:g}: the alarm would clear too early", key)
    if fields["holds"] and "ends_after" in table:
        table.fail("ends_after cannot be used with holds", "ends_after")
    if "times" in table:
        times = re.fullmatch(r"(\d\d?) of (\d\d?)", table.text("times"))
        if times is None or not 1 <= int(times[1]) <= int(times[2]) <= 60 or "for" in table or "holds" in table:
            table.fail('write times = "3 of 5" (at most 60 values), and do not combine it with for or holds', "times")
        fields["times"] = int(times[1]), int(times[2])
    words = [f"{key} {table.values[key]}" for key in ("above", "below", "for", "times") if key in table]
    return fields | {"condition": " ".join([table.text("reading"), *words])}


def _parse_no_data_condition(table: TomlTable) -> dict[str, Any]:
    silent_s = None if table.values["silent"] == "usual" else parse_seconds(table, "silent")
    together = table.text("together") or "site"
    if together not in ("site", "none") and not together.startswith("label."):
        table.fail(f'together is {quote_value(together)}; write "site", "label.NAME" or "none"', "together")
    description = "silent for longer than usual" if silent_s is None else f"silent for {silent_s:g} s"
    return {"kind": "silence", "silent_s": silent_s, "together": together, "condition": description}


def _parse_query_condition(table: TomlTable) -> dict[str, Any]:
    if "sql" in table:
        sql = table.text("sql")
        with table.errors_at("sql"):
            parse_query("the query", sql)
        return {"kind": "asked", "sql": sql, "condition": "a query"}
    if "table" in table:
        if not (duration_s := parse_seconds(table, "ends_after")):
            table.fail('specify how long a row keeps the alarm open: ends_after = "1d"', "table")
        sql = build_recent_rows_query(table.text("table"), duration_s)
        description = f"a row in {table.text('table')}"
        return {
            "kind": "asked",
            "sql": sql,
            "every_s": _FAST_QUERY_INTERVAL_S,
            "ends_after_s": 0.0,
            "condition": description,
        }
    direction = "rises" if "rises" in table else "falls"
    by = table.number(direction) or 0.0
    within_s = parse_seconds(table, "within")
    if not (0 < within_s <= _WITHIN_S_MAX and 0 <= by < float("inf")):
        table.fail(f'write {direction} = 5 and within = "10m" (at most one hour)', direction)
    description = f"{direction} by more than {by:g} within {table.text('within')}"
    return {
        "kind": "asked",
        "sql": build_change_query(table.text("reading"), by, within_s, rises=direction == "rises"),
        "every_s": min(_FAST_QUERY_INTERVAL_S, within_s / 4),
        "condition": f"{table.text('reading')} {description}",
        "text": table.text("text") or f"{{name}}: {{reading}} {description}, to {{value}} {{unit}}",
    }


def _parse_device_filter(table: TomlTable) -> DeviceFilter:
    labels = table.table("label")
    patterns = [(key, table.texts(key)) for key in ("device", "site")]
    patterns += [(f"label.{name}", labels.texts(name)) for name in labels.values]
    return DeviceFilter(tuple(pattern for pattern in patterns if pattern[1]))


def _parse_time_zone(table: TomlTable) -> ZoneInfo | None:
    name = table.text("timezone")
    try:
        return ZoneInfo(name) if name else None
    except (KeyError, ValueError, OSError):
        table.fail(f'there is no time zone {quote_value(name)}; write it like "Europe/Vienna"', "timezone")
