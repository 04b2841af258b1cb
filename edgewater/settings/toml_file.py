"""Read a TOML file and find the line of each key, for error messages.

    document = TomlFile.read(Path("edgewater.toml"))
    document.tables["agent"]["device"]
    document.location("agent", "device")        # edgewater.toml:7

`tomllib` does not report positions. Candidate lines are therefore found by text search, and a line is accepted if
parsing the file up to that line yields the key. This keeps text in a multi-line string from being mistaken for the key.

Limits: a file has at most 1 MiB. At most 200 candidate lines are tried; if none is accepted, the location has no line.
"""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.system.shared_files.last_good_files import locate
from edgewater.text.editor_encodings import decode_edited_file

__all__ = ["TomlFile"]

FILE_BYTES_MAX = 1 << 20
_CANDIDATES_MAX = 200
_VALUE_LINES_MAX = 200
_AT_LINE = re.compile(r" \(at line (\d+), column (\d+)\)$")


@dataclass(frozen=True, slots=True)
class TomlFile:
    """The text of a TOML file and its parsed tables."""

    path: Path
    text: str
    tables: dict[str, Any]

    @classmethod
    def read(cls, path: Path) -> TomlFile:
        """Read and parse the file. Raise SettingsError with the file, the line if known, and the next step."""
        text = decode_edited_file(path, _read_bytes(path))
        try:
            tables = tomllib.loads(text)
        # ValueError covers TOMLDecodeError and integers with too many digits.
        except (ValueError, RecursionError) as error:
            raise SettingsError(_syntax_error_message(path, text, error)) from None

        # The installer of 0.1 wrote `mqtt_urls` on each device, and the agent cannot rewrite that file.
        agent = tables.get("agent")
        if isinstance(agent, dict) and "mqtt_urls" in agent and "mqtt" not in agent:
            agent["mqtt"] = agent.pop("mqtt_urls")
        return cls(path, text, tables)

    def location(self, *keys: str | int) -> str:
        """Return `file:line` for the key at this path, or only the file if the line is unknown.

        An integer in `keys` is an index into an array of tables.
        """
        line = _find_line(self.text, keys)
        return str(self.path) if line is None else f"{self.path}:{line}"


def _read_bytes(path: Path) -> bytes:
    source = locate(path)
    try:
        size = source.stat().st_size
        if size > FILE_BYTES_MAX:
            raise SettingsError(
                f"settings file {path} has {size} bytes, more than {FILE_BYTES_MAX}; is it the right file?"
            )
        return source.read_bytes()
    except FileNotFoundError:
        raise SettingsError(f"settings file {path} does not exist; check the path") from None
    except IsADirectoryError:
        raise SettingsError(f"settings file {path} is a directory; give the file in it") from None
    except OSError as error:
        reason = error.strerror or type(error).__name__
        raise SettingsError(f"settings file {path} cannot be read: {reason}; check its owner and rights") from None


def _syntax_error_message(path: Path, text: str, error: Exception) -> str:
    if isinstance(error, RecursionError):
        return f"{path}: this is nested too deeply; is it the right file?"
    position = _AT_LINE.search(str(error))
    # An error at the end of the document is reported at its last line.
    number = int(position.group(1)) if position else max(1, len(text.splitlines()))
    problem = _AT_LINE.sub("", str(error)).removesuffix(" (at end of document)")
    hint = "write name = value, text in quotes"
    if problem.startswith("Cannot"):
        hint = "a name may stand once in a section, and a section once in a file"
    return f"{path}:{number}: this is not TOML: {problem}; {hint}"


def _find_line(text: str, keys: tuple[str | int, ...]) -> int | None:
    names = [key for key in keys if isinstance(key, str)]
    if not names:
        return None
    key = re.escape(names[-1])
    pattern = re.compile(rf"""(?:^|[\s.{{,\["'])(?:{key})["']?\s*(?:[=.\]])""")
    lines = text.splitlines(keepends=True)
    candidates = [number for number, line in enumerate(lines, 1) if pattern.search(line)]
    if isinstance(keys[-1], int) and keys[-1] < len(candidates):
        # The headers of the earlier tables of the array match too, and each attempt parses the file again.
        candidates = candidates[keys[-1] :]
    for number in candidates[:_CANDIDATES_MAX]:
        if _has_key(_parse_prefix(lines, number), keys):
            return number
    return None


def _parse_prefix(lines: list[str], number: int) -> dict[str, Any]:
    """Parse the shortest valid prefix of the file that includes line `number`. A value may span several lines."""
    for end in range(number, min(len(lines), number + _VALUE_LINES_MAX) + 1):
        try:
            return tomllib.loads("".join(lines[:end]))
        except (ValueError, RecursionError):
            continue
    return {}


def _has_key(tables: dict[str, Any], keys: tuple[str | int, ...]) -> bool:
    value: Any = tables
    for key in keys:
        try:
            value = value[key]
        except (KeyError, IndexError, TypeError):
            return False
    return True
