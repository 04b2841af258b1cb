"""A dashboard as a file that is kept in git: the document, with its `id` and a `checksum`.

The checksum is that of the document as it was exported, so an import can tell whether the stored one has changed since.
A file has no time, revision or user, so equal dashboards give equal bytes in any lake. SQL is a list of lines.

Limits: a file may have FILE_BYTES_MAX.
"""

import hashlib
import json
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from edgewater.errors import RejectError, quote_value

from .document import VERSION, Dashboard, decode_dashboard

FILE_BYTES_MAX = 1_000_000
_FILE_KEYS = ("id", "checksum")
_IDENTIFIER = re.compile(r"[\w-]{1,64}", re.ASCII)
_ERROR_PATH = re.compile(r" - at `\$([^`]*)`$")
_UNKNOWN_KEY = re.compile(r"unknown field `([^`]*)`")
_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[\[\]{},:]|[^\s\[\]{},:"]+')


@dataclass(frozen=True, slots=True)
class DashboardFile:
    """A file's content. `id` and `checksum` are empty in a file that was written by hand."""

    path: Path
    text: str
    id: str
    checksum: str
    dashboard: Dashboard

    @property
    def document(self) -> str:
        return msgspec.json.encode(self.dashboard).decode()

    def locate(self, key: str) -> str:
        """Return `FILE:LINE` for a key at the top level."""
        return f"{self.path}:{_find_line(self.text, f'.{key}')}"


def make_file_stem(name: str) -> str:
    return "-".join(re.findall("[a-z0-9]+", name.lower())) or "dashboard"


def compute_checksum(document: str) -> str:
    """Return the checksum of a stored document."""
    return _hash_fields(_normalize(document))


def has_checksum(document: str, checksum: str) -> bool:
    """Return True if `document` had this checksum in an export, which may have given it a lower version."""
    fields = _normalize(document)
    return any(_hash_fields(fields | {"version": version}) == checksum for version in range(1, VERSION + 1))


def _hash_fields(fields: dict[str, Any]) -> str:
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()[:16]


def format_file(dashboard_id: str, document: str) -> str:
    """Return the text of the file for a stored document, which a newer release may have written."""
    fields = _normalize(document)
    for panel in _list_sql_panels(fields):
        if "\n" in panel["sql"]:
            panel["sql"] = panel["sql"].split("\n")

    header = {"id": dashboard_id, "checksum": compute_checksum(document)}
    return json.dumps(header | fields, indent=2, ensure_ascii=False) + "\n"


def read_dashboard_file(path: Path) -> DashboardFile:
    """Read a file. Raise RejectError, with the file and the line, if it is not valid."""
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise RejectError(f"{path}: a dashboard has at most {FILE_BYTES_MAX:,} bytes, and this file has more")

    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise RejectError(f"{path}:{line}: this is not UTF-8; save the file in that encoding") from None

    try:
        dashboard_id, checksum, dashboard = _parse(text)
    except json.JSONDecodeError as error:
        problem = "a merge conflict is not resolved" if text.startswith("<<<<<<<", error.pos) else error.msg
        raise RejectError(f"{path}:{error.lineno}: this is not valid JSON: {problem}") from None
    except RejectError as error:
        raise RejectError(f"{path}:{_find_error_line(text, str(error))}: {error}") from None
    return DashboardFile(path, text, dashboard_id, checksum, dashboard)


def decode_file_text(text: bytes) -> Dashboard:
    """Return the dashboard in a plain document or a file's text. Raise RejectError if it is not valid."""
    try:
        return _parse(text.decode())[2]
    except (json.JSONDecodeError, UnicodeDecodeError) as error:
        raise RejectError(f"this is not a valid dashboard: {error}") from None


def _parse(text: str) -> tuple[str, str, Dashboard]:
    try:
        fields = json.loads(text)
    except json.JSONDecodeError:
        raise
    except RecursionError, ValueError:
        raise RejectError("this is not a valid dashboard: a value is too long or too deeply nested") from None
    if not isinstance(fields, dict):
        raise RejectError('this is not a valid dashboard: write an object, like {"version": 1, "name": "Boilers"}')

    dashboard_id, checksum = (_take_identifier(fields, key) for key in _FILE_KEYS)
    for panel in _list_sql_panels(fields):
        if isinstance(panel["sql"], list) and all(isinstance(line, str) for line in panel["sql"]):
            panel["sql"] = "\n".join(panel["sql"])
    return dashboard_id, checksum, decode_dashboard(json.dumps(fields))


def _take_identifier(fields: dict[str, Any], key: str) -> str:
    if key not in fields:
        return ""

    value = fields.pop(key)
    if not isinstance(value, str) or not _IDENTIFIER.fullmatch(value):
        raise RejectError(
            f"the {key} {quote_value(value)} is not up to 64 letters and digits; remove it - at `$.{key}`"
        )
    return value


def _normalize(document: str) -> dict[str, Any]:
    with suppress(RejectError):  # The document of a newer release is taken as it is.
        document = msgspec.json.encode(decode_dashboard(document)).decode()
    fields: dict[str, Any] = json.loads(document)
    return fields


def _list_sql_panels(fields: dict[str, Any]) -> list[dict[str, Any]]:
    panels = fields.get("panels")
    if not isinstance(panels, list):
        return []
    return [panel for panel in panels if isinstance(panel, dict) and "sql" in panel]


def _find_error_line(text: str, message: str) -> int:
    place = _ERROR_PATH.search(message)
    json_path = place[1] if place else ""
    if unknown_key := _UNKNOWN_KEY.search(message):
        json_path += f".{unknown_key[1]}"
    return _find_line(text, json_path)


def _find_line(text: str, json_path: str) -> int:
    """Return the line of the value at a path such as `.panels[1].width`, or 1 if there is none."""
    wanted = [int(index) if index else key for key, index in re.findall(r"\.([^.\[]+)|\[(\d+)\]", json_path)]
    position: list[str | int] = []
    previous = ""
    for match in _TOKEN.finditer(text):
        word = match[0]
        if word in ("]", "}"):
            del position[-1:]
        elif word == ":":
            position[-1:] = [previous.strip('"')]
        elif word == ",":
            position[-1:] = [index + 1 if isinstance(index, int) else "" for index in position[-1:]]
        elif position == wanted:
            return text.count("\n", 0, match.start()) + 1
        elif word in ("[", "{"):
            position.append(0 if word == "[" else "")
        previous = word
    return 1
