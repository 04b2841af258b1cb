"""An alarm as an evaluator reports it, and the text of its notifications."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta, tzinfo
from typing import NamedTuple

from edgewater.protocol.names import label_device
from edgewater.text.numbers import choose_digits, format_exact, format_number, format_pair
from edgewater.text.tables import escape_text
from edgewater_server.alarms.definition.config_types import FIELD, AlarmRule, RuleKind, fill_template, sanitize_field
from lake.devices.reading_settings import get_reading_setting

# The reasons for which an alarm ends although its device has not recovered:
NOT_EXPECTED = "it is not expected any more"
NOT_WATCHED = "it is not watched any more"
OUTSIDE_HOURS = "its hours are over"
RETIRED_DEVICE = "it was retired"
RULE_CHANGED = "its rule was changed"
UNAVAILABLE = "its reading is unavailable"

_PROBLEM_CHARACTERS_MAX = 600


class AlarmKey(NamedTuple):
    """At most one alarm is open for each key. It is stored as an array, so the fields keep their order."""

    rule: str
    device: str = ""
    site: str = ""
    """Set only if there is no device."""
    reading: str = ""

    @classmethod
    def of(cls, rule: str, device: str, site: str, reading: str) -> AlarmKey:
        """Return the key of an alarm with these fields. A device keeps its key when it moves to another site."""
        return cls(rule, device, "" if device else site, reading)


@dataclass(frozen=True, slots=True)
class Occurrence:
    """A period in which a rule's condition held. `until` is None while the condition still holds."""

    alarm: AlarmRule
    device: str
    reading: str
    since: datetime
    until: datetime | None = None
    value: float | None = None
    bound: float | None = None
    site: str = ""
    """The name of a site that is completely silent. `device` is empty in that case."""
    more: Mapping[str, str] = field(default_factory=dict)
    """Additional fields for the rule's text template."""
    offset: timedelta = timedelta(0)
    """What must be added to `since` and `until` to compare them across steps of the clock (see `timeline.py`)."""
    reason: str | None = None
    """Why it has ended, if the device did not end it."""
    measured_at: datetime | None = None
    """The time of its last row, if the condition is over and counts only because that row was late by design."""
    silent_children: tuple[str, ...] = ()
    """The children for whose silence it stands, if it is about a bus or is the problem of a silent gateway.

    A probe rule's alarm about a gateway or a site has the devices whose runs are unconfirmed.
    """

    @property
    def key(self) -> AlarmKey:
        """The key that identifies this alarm across evaluations."""
        return AlarmKey(self.alarm.name, self.device, self.site, self.reading)

    def format_texts(self, details: Mapping[str, str], zone: tzinfo | None) -> tuple[str, str]:
        """Return the text of the first notification, and the subject that later notifications use.

        `details` holds the device's registry values.
        """
        unit = get_reading_setting(details, self.alarm.stream, self.reading, "unit")
        value, bound = self._format_numbers(choose_digits(self.reading, unit))
        fields = {
            **{name: "" for name in FIELD.findall(self.alarm.text) if name.startswith("label.")},
            **details,
            "name": label_device(self.device, details.get("name")),
            "device": self.device,
            "reading": self.reading,
            "site": self.site or details.get("site", ""),
            "since": format_alarm_time(self.since, zone),
            "value": value,
            "bound": bound,
            "unit": unit,
            **self.more,
        }
        headline, subject = self._choose_templates(has_unit=bool(fields["unit"]))

        critical = "[critical] " if self.alarm.severity == "critical" else ""
        is_problem = self.alarm.kind in (RuleKind.PROBLEM, RuleKind.BUILT_IN)
        sanitize = _sanitize_problem if is_problem else sanitize_field
        text = critical + fill_template(headline, fields, sanitize).strip()
        return text, fill_template(subject, fields, sanitize).strip()

    def _format_numbers(self, digits: int) -> tuple[str, str]:
        """Return the value and the bound, with enough digits to show why the alarm was raised."""
        if self.value is None:
            return "", "" if self.bound is None else format_number(self.bound, digits=digits)
        if self.bound is None:
            states = [state for state in self.alarm.equals if not isinstance(state, str)]
            return format_number(self.value, states, digits), ""
        if self.alarm.kind in (RuleKind.THRESHOLD, RuleKind.NO_DATA):  # A user wrote it, whereas a query computes it.
            return format_number(self.value, [self.bound], digits), format_exact(self.bound)
        return format_pair(self.value, self.bound, digits)

    def _choose_templates(self, *, has_unit: bool) -> tuple[str, str]:
        """Return the templates of the first text and of the subject."""
        if self.site:
            subject = f"{self.alarm.together.removeprefix('label.').capitalize()} {{site}}: silent as a whole"
            return f"{subject} since {{since}}", subject
        if self.alarm.text and (self.reading or not self.alarm.reading):  # It would misname a silent gateway.
            return self.alarm.text, self.alarm.text
        if self.alarm.kind == RuleKind.NO_DATA and self.value is None:
            subject = "{name}: {reading} silent" if self.reading else "{name}: silent"
            return f"{subject} since {{since}}", subject
        if self.alarm.equals:
            subject = "{name}: {reading} is {value}"
            return subject, subject

        unit = " {unit}" if has_unit else ""
        has_limit = self.alarm.kind in (RuleKind.THRESHOLD, RuleKind.NO_DATA)
        if has_limit and self.value is not None and self.bound is not None:
            side = "above" if self.value > self.bound else "below"
            limit = f"{side} {{bound}}{unit}"
            if self.alarm.kind == RuleKind.NO_DATA:
                subject = "{name}: {reading} silent"
                last_value = f"after {{value}}{unit}, {limit}"
                return f"{subject} since {{since}} {last_value}", f"{subject} {last_value}"
            return f"{{name}}: {{reading}} {{value}}{unit}, {limit}", f"{{name}}: {{reading}} {limit}"

        subject = f"{{name}}: {sanitize_field(self.alarm.name)}"
        if self.value is None:
            return subject, subject
        return f"{subject}, {{value}}{unit}", subject


def format_alarm_time(at: datetime, zone: tzinfo | None) -> str:
    """Format `at` in `zone`, or in the local time zone if `zone` is None."""
    return f"{at.astimezone(zone):%d %b %H:%M}"


def format_end(subject: str, since: datetime, until: datetime, zone: tzinfo | None) -> str:
    """Return the text which says that `subject` is over."""
    return f"Over: {subject}, {format_alarm_time(since, zone)} to {format_alarm_time(until, zone)}"


def _sanitize_problem(text: str) -> str:
    """Keep more of a problem than of other fields, because the error and its remedy come last."""
    return escape_text(text)[:_PROBLEM_CHARACTERS_MAX]
