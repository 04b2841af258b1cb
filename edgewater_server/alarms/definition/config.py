"""Parse and validate the alarm rules, receivers, controls and results of a settings file. keys.py has their keys.

Guarantees: a file with any error is rejected completely.

Limits: ALARMS_MAX alarm rules, RECEIVERS_MAX receivers and CONTROLS_MAX controls.
"""

import copy
from collections.abc import Collection, Sequence
from datetime import UTC, tzinfo
from pathlib import Path
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import msgspec

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.settings.display import load_timezone
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.loading import load_settings
from edgewater.settings.project import read_project_timezone
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.system.zone_rules import load_zone
from edgewater.text.name_patterns import is_pattern, make_matcher
from edgewater_server.fleet.gateway.call_rules import parse_call_rules
from edgewater_server.stack_files.console_settings import ConsoleSettings
from lake.devices.selector import Selector, read_selector
from lake.snapshots.saved_queries import parse_query

from .call_receiver import check_repeat_is_safe
from .conditions import parse_condition
from .config_types import AlarmRule, ProjectPaths, Receiver, ResultExport
from .control_config import ControlParser
from .controls import Control
from .keys import CONDITION_KEYS, HOME_ASSISTANT_KEYS, RESULT_KEYS, RULE_KEYS
from .probe_rules import derive_probe_rules
from .receiver_config import ReceiverParser
from .schedules import WeeklySchedule
from .statestream import StatestreamDevices
from .stored_words import add_stored_numbers, parse_valid_mappings

if TYPE_CHECKING:
    from stream_jobs.ingest.mappings.definition.rules import Mapping

ALARMS_MAX = 10_000
RECEIVERS_MAX = 1000
HOME_ASSISTANT = "[home_assistant]"
"""The receiver name under which Home Assistant's messages are queued."""
_KEYS = (*RULE_KEYS, *CONDITION_KEYS)


class AlarmConfig:
    """The alarm rules, receivers, controls and results of one settings file.

    The constructor raises SettingsError for the first error, with the file and the line. Receivers' addresses that
    cannot work are listed in `address_errors` instead. `previous_mappings` apply if the file has an invalid mapping.
    Receivers find the embedded log in the data `directory`.
    """

    def __init__(self, file: Path, previous_mappings: Sequence[Mapping] = (), directory: Path | None = None) -> None:
        document = TomlFile.read(file)
        self.tables = document.tables
        top = TomlTable(document, document.tables, None)
        receiver_tables = top.table("to")
        alarms = top.tables("alarms", _KEYS)
        if len(alarms) > ALARMS_MAX or len(receiver_tables.values) > RECEIVERS_MAX:
            raise SettingsError(f"{file}: at most {ALARMS_MAX} alarms and {RECEIVERS_MAX} receivers are allowed")
        self._receiver_names = tuple(receiver_tables.values)

        self.zone: tzinfo | None = UTC  # If the zone is invalid, schedules do not report it as missing.
        with skip_on_error():
            self.zone = _parse_time_zone(top.table("alarm", ("timezone",)))
        display_zone = None
        with skip_on_error():
            display_zone = load_timezone(file)
        # Schedules decide who is woken when, so they do not follow a setting for display.
        self.message_zone = self.zone
        if self.zone is None and display_zone:
            self.message_zone = load_zone(display_zone)
        self.query_zone = None
        """The project's time zone, in which the rules' SQL runs. Without one, that of the lake applies."""
        with skip_on_error():
            self.query_zone = read_project_timezone(file)
        self.project_zone = None
        """The project's time zone, if schedules follow it."""
        if self.zone is None and self.query_zone:
            self.zone = load_zone(self.query_zone)
            self.project_zone = self.query_zone

        mail_context = {
            "timezone": str(self.message_zone) if self.message_zone else "",
            "console_url": load_settings(ConsoleSettings, "console", file=file).url,
        }
        project = ProjectPaths(str(file.absolute()), str(directory.absolute()) if directory else "")
        receivers = ReceiverParser(top, file.parent, self._parse_schedule, mail_context, project)
        self.receivers = receivers.parse_receivers()
        self.address_errors = receivers.address_errors
        self.calls = receivers.parse_call_receivers()
        controls = ControlParser(top, file.parent, receivers)
        self.controls: dict[str, Control] = controls.controls
        has_calls = self.calls or any(control.call for control in self.controls.values())
        self.call_rules = parse_call_rules(top) if has_calls else []
        for name, call in self.calls.items():
            with skip_on_error():
                check_repeat_is_safe(call, self.call_rules, top.table("to").table(name))

        self.pattern_warnings: dict[str, str] = {}
        """The likely mistakes in the patterns of `to`, by rule."""
        has_state_rules = any("equals" in table or "not_equals" in table for table in alarms)
        self.mappings = parse_valid_mappings(document, previous_mappings) if has_state_rules else ()
        """The file's mappings, if a rule has `equals` or `not_equals`. They decide how its words are stored."""
        self.alarms: dict[str, AlarmRule] = {}
        for table in alarms:
            with skip_on_error():
                alarm = add_stored_numbers(self._parse_rule(table, controls), self.mappings)
                if alarm.name in self.alarms:
                    table.fail(f"there are two alarms named {quote_value(alarm.name)}; rename one", "name")
                self.alarms[alarm.name] = alarm

        # A selector only implies `built_in = false`, and its receiver does get the alarms about its own probes.
        excluded = {name for name in self.receivers if receiver_tables.values[name].get("built_in") is False}
        self.probe_rules = derive_probe_rules(self.alarms, self.receivers, excluded)

        self.results: list[ResultExport] = []
        for table in top.tables("results", tuple(RESULT_KEYS)):
            with skip_on_error():
                self.results += self._parse_results(table)

        self._parse_home_assistant(top, receivers)

    def omit_rules(self, names: Collection[str]) -> AlarmConfig:
        """Return these settings without the named alarm rules."""
        config = copy.copy(self)
        config.alarms = {name: rule for name, rule in self.alarms.items() if name not in names}
        config.probe_rules = {name: rule for name, rule in self.probe_rules.items() if rule.parent not in names}
        return config

    def get_rule(self, name: str) -> AlarmRule | None:
        """Return the rule of an alarm, which is in the settings or derived from them."""
        return self.alarms.get(name) or self.probe_rules.get(name)

    def _parse_home_assistant(self, top: TomlTable, receivers: ReceiverParser) -> None:
        self.home_assistant: Selector | None = None
        self.statestream = StatestreamDevices([], Selector(), "")
        if "home_assistant" in top:
            with skip_on_error():
                table = top.table("home_assistant", tuple(HOME_ASSISTANT_KEYS))
                self.home_assistant = read_selector(table)
                prefix = table.text("prefix") or "homeassistant"
                self.statestream = StatestreamDevices(top.values.get("mappings"), self.home_assistant, prefix)
                self.receivers[HOME_ASSISTANT] = Receiver(
                    HOME_ASSISTANT, "mqtt", (prefix,), **receivers.parse_broker(table)
                )

    def _parse_schedule(self, table: TomlTable, key: str) -> WeeklySchedule | None:
        if not (texts := table.texts(key)):
            return None
        if self.zone is None:
            table.fail(f'{key} needs a time zone; write timezone = "Europe/Vienna" in [project] or [alarm]', key)
        with table.errors_at(key):
            return WeeklySchedule(texts, self.zone)

    def _parse_receiver_names(self, table: TomlTable, name: str, *, with_patterns: bool = False) -> tuple[str, ...]:
        defined = self._receiver_names
        if "to" not in table:
            names = ", ".join(defined) or "none yet"
            table.fail(
                f"{quote_value(name)} has no receiver: add to = ... (defined: {names}), or to = [] to only list it"
            )

        receivers = []
        for receiver in table.texts("to"):
            if receiver in defined:
                receivers.append(receiver)
            elif with_patterns and is_pattern(receiver):
                receivers += self._expand_pattern(receiver, name, table.texts("to"))
            else:
                advice = f"write a section [to.{receiver}]"
                suggestion = suggest_name(receiver, defined, f"{advice}; there are") if defined else advice
                table.fail(f"there is no receiver {quote_value(receiver)}; {suggestion}", "to")
        return tuple(dict.fromkeys(receivers))

    def _expand_pattern(self, pattern: str, rule: str, named: tuple[str, ...]) -> list[str]:
        """Return the receivers that match. Calls act on machines, so a rule has to name them."""
        candidates = [name for name, receiver in self.receivers.items() if not receiver.is_table_copy]
        matches = list(filter(make_matcher((pattern,)), candidates))
        is_for_customers = any(self.receivers[name].selector for name in matches)
        unlimited = [name for name in matches if self.receivers[name].selector is None and name not in named]

        # Neither is an error, or removing the last customer would invalidate the file.
        start = f"alarm rule {rule} notifies {quote_value(pattern)}, which"
        if not matches:
            self.pattern_warnings[rule] = f"{start} matches no receiver (a call must be named in full)"
        elif is_for_customers and unlimited:
            self.pattern_warnings[rule] = (
                f"{start} tells {unlimited[0]} about all devices; "
                "give that receiver a site or a label, or name it in `to` if you mean that"
            )
        return matches

    def _parse_results(self, table: TomlTable) -> list[ResultExport]:
        name = table.text("table").lower()
        where = table.text("where") or "true"
        if not name:
            table.fail('the table is missing; write table = "..."')
        with table.errors_at("where"):
            parse_query(name, f"SELECT 1 WHERE ({where}\n)")

        key = tuple(table.texts("key"))
        if "key" in table and not (key and all(key)):
            table.fail('key names no column; write key = ["device", "day"], or leave it out', "key")
        deletions = table.flag("deletions") if "deletions" in table else True

        receivers = self._parse_receiver_names(table, name)
        for receiver in receivers:
            others = (other for other in self.results if (other.table, other.receiver) == (name, receiver))
            if any((set(other.key), other.deletions) != (set(key), deletions) for other in others):
                table.fail(f"another export of {name} to {receiver} differs in key or deletions; make them equal", "to")
            if receiver in self.receivers and self.receivers[receiver].selector:
                table.fail(
                    f"{receiver} has a selector, which does not apply to rows; "
                    "use a receiver without one, and choose its rows with where",
                    "to",
                )
            if not self._accepts_rows(receiver):
                table.fail(
                    f"{receiver} accepts alarms, not rows; write an alarm with table = {quote_value(name)}", "to"
                )
        return [ResultExport(name, receiver, where, key, deletions) for receiver in receivers]

    def _accepts_rows(self, name: str) -> bool:
        if name in self.calls:
            return False
        receiver = self.receivers.get(name)  # An invalid receiver has its own error.
        return receiver is None or not (receiver.is_person or receiver.over)

    def _has_call(self, table: TomlTable) -> bool:
        return any(receiver in self.calls for receiver in table.texts("to"))

    def _parse_selector(self, table: TomlTable, *, is_acting: bool) -> Selector:
        # Setting a gateway's site must not by itself move the valves of its children.
        inherits = table.flag("inherit") if "inherit" in table else not is_acting
        return msgspec.structs.replace(read_selector(table), own_values_only=not inherits)

    def _parse_rule(self, table: TomlTable, controls: ControlParser) -> AlarmRule:
        if not (name := table.text("name")):
            table.fail('this alarm has no name; write name = "..."')

        for receiver in table.texts("to"):
            if receiver in self.receivers and self.receivers[receiver].is_table_copy:
                table.fail(f"{receiver} accepts the rows of a table, not alarms; add another receiver for those", "to")

        condition = parse_condition(table)
        needs_receivers = "to" in table or not ("set" in table or "force" in table)
        return AlarmRule(
            name=name,
            to=self._parse_receiver_names(table, name, with_patterns=True) if needs_receivers else (),
            has_call=self._has_call(table),
            severity=table.text("severity", "warning", "info", "critical"),
            # A control narrows only `acting`, or adding `set` would end the open alarms of a gateway's children.
            watches=self._parse_selector(table, is_acting=self._has_call(table)),
            acting=self._parse_selector(table, is_acting=True),
            sets=controls.parse_actions(table, "set"),
            forces=controls.parse_actions(table, "force"),
            hours=self._parse_schedule(table, "hours"),
            **condition,
        )


def _parse_time_zone(table: TomlTable) -> ZoneInfo | None:
    name = table.text("timezone")
    try:
        return load_zone(name) if name else None
    except RejectError as error:
        table.fail(str(error), "timezone")
