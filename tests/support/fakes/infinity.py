"""Imitate the requests that Grafana's Infinity data source sends for a dashboard, and how it reads the responses.

Grafana substitutes the variables, and Infinity's backend substitutes the time range. The returned rows are converted to
columns of the configured types.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlencode

import msgspec

HEADERS = {
    "accept": "application/json;q=0.9,text/plain",
    "accept-encoding": "gzip",
    "user-agent": "Go-http-client/1.1",
}
_VARIABLE = re.compile(r"\$\{(\w+)(?::(\w+))?\}|\$(\w+)")
_TIME = re.compile(r"\$\{__time(From|To)(?::(\w+))?\}")
_TYPES: dict[str, tuple[type, ...]] = {
    "string": (str,),
    "number": (int, float),
    "timestamp_epoch": (int,),
    "boolean": (bool,),
}

Value = str | list[str]


@dataclass(slots=True)
class Dashboard:
    """A user's selections on a dashboard."""

    from_ms: int
    to_ms: int
    variables: dict[str, Value] = field(default_factory=dict)

    def address(self, target: Mapping[str, Any]) -> str:
        """Return the path and parameters that Infinity requests for a panel's query."""
        parameters = [
            (parameter["key"], self._substitute(parameter["value"])) for parameter in target["url_options"]["params"]
        ]
        return self._substitute(target["url"]) + (f"?{urlencode(sorted(parameters))}" if parameters else "")

    def _substitute(self, text: str) -> str:
        def variable(match: re.Match[str]) -> str:
            value = self.variables.get(match[1] or match[3])
            return match[0] if value is None else _format_variable(value, match[2])

        def time(match: re.Match[str]) -> str:
            at_ms = self.from_ms if match[1] == "From" else self.to_ms
            if match[2] != "date":
                return str(at_ms)
            return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

        return _TIME.sub(time, _VARIABLE.sub(variable, text))


def _format_variable(value: Value, form: str | None) -> str:
    if form == "sqlstring":
        return ",".join("'" + item.replace("'", "''") + "'" for item in ([value] if isinstance(value, str) else value))
    if isinstance(value, str):
        return value
    return msgspec.json.encode(value).decode() if form == "json" else "{" + ",".join(value) + "}"


def columns_of(rows: list[dict[str, Any]], target: Mapping[str, Any]) -> dict[str, list[Any]]:
    """Return a panel's columns. Raise AssertionError if a row lacks a column or has a value of the wrong type."""
    columns: dict[str, list[Any]] = {}
    for column in target["columns"]:
        values = [row[column["selector"]] for row in rows]
        wrong = [item for item in values if item is not None and not isinstance(item, _TYPES[column["type"]])]
        assert not wrong, f"{column['selector']} is no {column['type']}: {wrong[:3]}"
        columns[column["text"]] = values
    return columns
