"""The fields of an alarm's message, and how fields are filled into an MQTT topic."""

from __future__ import annotations

import re
from collections.abc import Mapping

from .config_types import fill_template

__all__ = ["FIELDS", "format_topic"]

FIELDS = (
    "alarm",
    "event",
    "device",
    "site",
    "reading",
    "since",
    "severity",
    "text",
    "number",
    "name",
    "value",
    "bound",
    "unit",
    "until",
)

_UNSAFE_IN_TOPIC = re.compile(r"[/+#\x00-\x1f]")


def format_topic(pattern: str, fields: Mapping[str, str]) -> str:
    """Fill the fields into a topic pattern, replacing their separators, wildcards and control characters."""
    return fill_template(pattern, fields, lambda text: _UNSAFE_IN_TOPIC.sub("-", text))
