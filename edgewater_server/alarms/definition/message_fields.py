"""The fields of an alarm's message, and how fields are filled into an MQTT topic or a JSON template."""

import re
from collections.abc import Mapping
from typing import Any

from .config_types import fill_template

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


def fill_json_template(value: Any, fields: Mapping[str, str]) -> Any:
    """Fill the fields into each string of a JSON value."""
    if isinstance(value, str):
        return fill_template(value, fields, str)
    if isinstance(value, Mapping):
        return {key: fill_json_template(item, fields) for key, item in value.items()}
    if isinstance(value, list):
        return [fill_json_template(item, fields) for item in value]
    return value


def format_topic(pattern: str, fields: Mapping[str, str]) -> str:
    """Fill the fields into a topic pattern, replacing their separators, wildcards and control characters."""
    return fill_template(pattern, fields, lambda text: _UNSAFE_IN_TOPIC.sub("-", text))
