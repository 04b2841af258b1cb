"""The types that an alarms file is parsed into, and helpers for its secrets and text templates."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from edgewater.settings.toml_table import TomlTable
from edgewater.text.durations import collect_duration_warnings, parse_duration_seconds, warn_of_duration
from edgewater.text.tables import escape_text
from lake.devices.reading_settings import ReadingKind, get_reading_kind, get_reading_setting
from lake.devices.selector import ALL, Selector
from lake.query.macros.series_spans import UNAVAILABLE_TEXTS
from stream_jobs.kafka.schema_registry import RegistrySettings

from .id_values import is_among
from .schedules import WeeklySchedule

FIELD = re.compile(r"\{([\w.]+)\}")
POSTGRES_NAME_BYTES_MAX = 63
_FIELD_CHARACTERS_MAX = 200

ControlValue = str | float
"""The text "on" or "off", or a finite number."""

DeviceDetails = Callable[[str], Mapping[str, str]]
"""A function that returns the values that the device registry has for a device."""


def parse_seconds(table: TomlTable, key: str, default: str = "0s", between: tuple[str, str] | None = None) -> float:
    """Return a duration such as "30s" in seconds."""
    value = table.values.get(key, default)
    if isinstance(value, (int, float)):
        table.fail(f'{key} = {value} has no unit: "{value}s"?', key)

    with table.errors_at(key), collect_duration_warnings() as warnings:
        seconds = parse_duration_seconds(str(value), key, between=between)
    for warning in warnings:  # Finding the line is too slow to do it for every duration.
        warn_of_duration(f"{table.location(key)}: {warning}")
    return seconds


def sanitize_field(text: str) -> str:
    """Escape and shorten untrusted text for use in a notification."""
    return escape_text(text)[:_FIELD_CHARACTERS_MAX]


def fill_template(pattern: str, fields: Mapping[str, str], sanitize: Callable[[str], str] = sanitize_field) -> str:
    """Replace each `{field}` in `pattern` that `fields` has a value for. Inserted values are not expanded again."""
    return FIELD.sub(lambda match: sanitize(fields[match[1]]) if match[1] in fields else match[0], pattern)


def is_unavailable(value: float | str) -> bool:
    """Return True for a text that stands for a missing value."""
    return isinstance(value, str) and value.lower() in UNAVAILABLE_TEXTS


class RuleKind(StrEnum):
    """How a rule is evaluated. The values are stored in the column `kind` of the alarms table, and must stay."""

    THRESHOLD = "limit"
    NO_DATA = "silence"
    QUERY = "asked"
    PROBLEM = "problem"
    BUILT_IN = "own"


class Change(NamedTuple):
    """The condition of a rule with `rises` or `falls`. `hold_s` is the rule's `for`."""

    rises: bool
    amount: float
    within_s: float
    hold_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AlarmRule:
    """An `[[alarms]]` entry, or one of Edgewater's built-in rules. keys.py explains the settings."""

    name: str
    kind: RuleKind
    to: tuple[str, ...]
    has_call: bool = False
    """Whether one of `to` calls a function."""
    sets: tuple[tuple[str, ControlValue], ...] = ()
    """The controls of `set`, with their values. `Control.find_target()` gives the device."""
    forces: tuple[tuple[str, ControlValue], ...] = ()
    acting: Selector = ALL
    """The part of `watches` whose alarms count for `sets` and `forces`."""
    severity: str = "warning"
    watches: Selector = ALL
    reading: str = ""
    stream: str = ""
    """The table of which `reading` is a column, in lower case. It is empty for an ordinary reading."""
    text: str = ""
    hold_s: float = 0.0
    ends_after_s: float = 0.0
    hours: WeeklySchedule | None = None
    above: float | None = None
    below: float | None = None
    registered: tuple[str, ...] = ()
    """The thresholds (`high`, `low`) that are taken from the device registry."""
    ends_below: float | None = None
    ends_above: float | None = None
    times: tuple[int, int] | None = None
    equals: tuple[float | str, ...] = ()
    """The values of `equals` or `not_equals`, in each form in which they may be stored."""
    is_negated: bool = False
    """True for `not_equals`: every available value triggers the rule, except those in `equals`."""
    holds: bool | None = None
    """None leaves it to the reading's kind in the registry."""
    is_state: bool = False
    """Whether texts count as values. They do with `equals`, and for a held reading of the kind `state`."""
    silent_s: float | None = None
    """How long a device may be silent. None derives the time from the device's usual interval."""
    together: str = "site"
    sql: str = ""
    """The rule's query. With `table`, it only shows which table and columns the rule needs."""
    change: Change | None = None
    table: str = ""
    lasts_s: float = 0.0
    """How long an event, or a row of `table`, keeps the alarm open."""
    merge_within_s: float = 0.0
    """For how long after an event's first match further matches belong to that event."""
    every_s: float = 60.0
    condition: str = ""
    """A description of the condition, for display."""

    @property
    def is_event(self) -> bool:
        """Whether each matching reading raises its own alarm."""
        return self.kind == RuleKind.THRESHOLD and self.lasts_s > 0

    @property
    def moves_machines(self) -> bool:
        """Whether the rule has a call or a control, which needs an alarm for each device."""
        return bool(self.has_call or self.sets or self.forces)

    def acts_for(self, device: str, details: Mapping[str, str]) -> bool:
        """Return False if an alarm changes no control, because `device` is selected only through its gateway."""
        return self.acting.matches(device, details) or not self.watches.matches(device, details)

    @property
    def follows_kind(self) -> bool:
        """Whether the rule changes if the registry says that its reading is a state."""
        return not (self.is_state or self.holds is False or self.times or self.ends_after_s)

    def resolve_for_device(self, details: Mapping[str, str]) -> AlarmRule:
        """Return this rule with the thresholds and the reading's kind from a device's registry values filled in."""
        rule = self
        if self.follows_kind and get_reading_kind(details, self.stream, self.reading) is ReadingKind.STATE:
            rule = replace(self, holds=True, is_state=True)
        if not self.registered:
            return rule

        texts = {name: get_reading_setting(details, self.stream, self.reading, name) for name in self.registered}
        thresholds = {name: float(text) for name, text in texts.items() if text}
        return replace(
            rule, above=thresholds.get("high", self.above), below=thresholds.get("low", self.below), registered=()
        )

    def is_active_at(self, at: datetime) -> bool:
        """Return True if `at` is within the rule's `hours`."""
        return self.hours is None or at in self.hours

    def get_exceeded_threshold(self, value: float) -> float | None:
        """Return the threshold that `value` is above or below, or None if the value is in range."""
        if self.above is not None and value > self.above:
            return self.above
        if self.below is not None and value < self.below:
            return self.below
        return None

    def is_triggered_by(self, value: float | str) -> bool:
        """Return True if `value` is a state that the rule looks for, or is beyond a threshold."""
        if self.is_negated:
            return not is_among(value, self.equals) and not is_unavailable(value)
        if self.equals or isinstance(value, str):
            return is_among(value, self.equals)
        return self.get_exceeded_threshold(value) is not None

    def is_cleared_by(self, value: float | str) -> bool:
        """Return True if `value` is in range and has also passed the hysteresis threshold, if there is one."""
        if self.equals or isinstance(value, str):
            return not self.is_triggered_by(value)
        return (
            self.get_exceeded_threshold(value) is None
            and (self.ends_below is None or value <= self.ends_below)
            and (self.ends_above is None or value >= self.ends_above)
        )


if TYPE_CHECKING:
    ReceiverKind = Literal["mail", "chat", "http", "mqtt", "kafka", "file", "python", "postgres"]
else:
    # msgspec would enforce a Literal, and one kind of a later release would make all stored receivers unreadable.
    ReceiverKind = str


@dataclass(frozen=True, slots=True)
class ProjectPaths:
    """Where to look up the project's log. Its address is known only at run time, and its password is never stored."""

    settings_file: str
    directory: str = ""
    """The data directory, or "" if only `[kafka_client]` can name the log."""


@dataclass(frozen=True, slots=True)
class Receiver:
    """A `[to.NAME]` section: a destination for notifications.

    `places` holds addresses, URLs, topics or paths, depending on `kind`. `per_hour` is the rate limit, and 0 means no
    limit. Instances are stored as JSON (see `../receivers/destinations.py`), so a new field needs a default.
    """

    name: str
    kind: ReceiverKind
    places: tuple[str, ...]
    per_hour: int = 0
    is_per_hour_default: bool = False
    """True if the settings have no `per_hour`. New alarms may then exceed it (see `../delivery/budgets.py`)."""
    per_second: int = 0
    """The most exported rows that an MQTT receiver gets in a second, or 0 (see `../receivers/mqtt_throttle.py`)."""
    secret: str = ""
    server: str = ""
    text: str = ""
    over: str = ""
    """If set, `text` is published instead of JSON when an alarm is raised, and `over` when no alarm is open any more.
    """
    json: Mapping[str, Any] | None = None
    quiet: WeeklySchedule | None = None
    keep_s: float = 86_400.0
    built_in: bool = True
    """Whether it gets alarms about Edgewater itself (see `audiences.py`)."""
    selector: Selector | None = None
    """If set, it gets only the alarms of these devices (see `../tracking/routing.py`)."""
    headers: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    password: str = ""
    ca_file: str = ""
    identity: str = ""
    tls: bool = False
    """Whether a Kafka receiver uses TLS. The others tell by their URL."""
    sasl: str = ""
    project: ProjectPaths | None = None
    """Set for a Kafka receiver without `server`, which writes to the project's log."""
    format: str = ""
    """`flat` or `avro`, if the records of a Kafka receiver have only a row's columns."""
    registry: RegistrySettings | None = None
    """Set with the format `avro`."""
    table: str = ""
    """The table of a PostgreSQL receiver, as `name` or `schema.name`."""
    mail: Mapping[str, str] = field(default_factory=dict)
    """For a mail receiver, the section `[mail]`, and the `timezone` and `console_url` for the mail's text."""
    folder: str = ""
    """The folder of the settings file, for secrets and for the file of a Python receiver."""
    function: Any = field(default=None, compare=False)
    """For a Python receiver, the loaded function."""

    @property
    def is_person(self) -> bool:
        """True for mail and chat. Their notifications are combined into one message."""
        return self.kind in ("mail", "chat")

    @property
    def is_table_copy(self) -> bool:
        """True for PostgreSQL, and for Kafka with a `format`. They take the rows of one table, and no alarms."""
        return self.kind == "postgres" or bool(self.format)


@dataclass(frozen=True, slots=True)
class ResultExport:
    """A `[[results]]` entry, paired with one of its receivers."""

    table: str
    receiver: str
    where: str
    key: tuple[str, ...] = ()
    """The columns of the setting `key`."""
    deletions: bool = True
