"""An alarm as it is found, and its words for people."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, tzinfo

from .config_types import FIELD, Alarm, filled, shown

__all__ = ["Current", "Whose", "time_text"]

Whose = tuple[str, str, str, str]
"""Rule, device, the site where there is no device, and reading: of these one alarm is open at most."""


@dataclass(frozen=True, slots=True)
class Current:
    """An alarm that began at `since`, and is over at `until`; None: it lasts."""

    alarm: Alarm
    device: str
    reading: str
    since: datetime
    until: datetime | None = None
    value: float | None = None
    bound: float | None = None
    site: str = ""
    """Of one that is silent as a whole; then there is no device."""
    more: Mapping[str, str] = field(default_factory=dict)
    """Further fields for its text."""

    @property
    def whose(self) -> Whose:
        """The same at each look."""
        return self.alarm.name, self.device, self.site, self.reading

    def words(self, known: Mapping[str, str], zone: tzinfo | None) -> tuple[str, str]:
        """The line that tells of it, and what it is called later. `known` is what the register has of the device."""
        fields = {
            **{name: "" for name in FIELD.findall(self.alarm.text) if name.startswith("label.")},
            **known,
            "name": known.get("name") or self.device,
            "device": self.device,
            "reading": self.reading,
            "site": self.site or known.get("site", ""),
            "since": time_text(self.since, zone),
            "value": _number(self.value),
            "bound": _number(self.bound),
            "unit": known.get(f"{self.reading}.unit", ""),
            **self.more,
        }
        unit = " {unit}" if fields["unit"] else ""
        if self.site:
            later = f"{self.alarm.together.removeprefix('label.').capitalize()} {{site}}: silent as a whole"
            first = f"{later} since {{since}}"
        elif self.alarm.text:
            first = later = self.alarm.text
        elif self.alarm.kind == "silence":
            first, later = "{name}: silent since {since}", "{name}: silent"
        elif self.alarm.kind == "limit" and self.value is not None and self.bound is not None:
            limit = f"{'above' if self.value > self.bound else 'below'} {{bound}}{unit}"
            first, later = f"{{name}}: {{reading}} {{value}}{unit}, {limit}", f"{{name}}: {{reading}} {limit}"
        else:
            later = f"{{name}}: {shown(self.alarm.name)}"
            first = later if self.value is None else f"{later}, {{value}}{unit}"
        critical = "[critical] " if self.alarm.severity == "critical" else ""
        return critical + filled(first, fields).strip(), filled(later, fields).strip()


def time_text(at: datetime, zone: tzinfo | None) -> str:
    """In `zone`, or in this machine's."""
    return f"{at.astimezone(zone):%d %b %H:%M}"


def _number(value: float | None) -> str:
    return "" if value is None else f"{value:g}"
