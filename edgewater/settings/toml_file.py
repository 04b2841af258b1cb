"""Read a TOML file and find the line of each key, for error messages.

    document = TomlFile.read(Path("edgewater.toml"))
    document.tables["agent"]["device"]
    document.location("agent", "device")        # edgewater.toml:7

Limits: a file has at most 1 MiB.
"""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError
from edgewater.system.shared_files.last_good_files import locate
from edgewater.text.editor_encodings import decode_edited_file

from .toml_lines import KeyLines

FILE_BYTES_MAX = 1 << 20
_AT_LINE = re.compile(r" \(at line (\d+), column (\d+)\)$")


@dataclass(frozen=True)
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
        line = self._key_lines.find(keys)
        return str(self.path) if line is None else f"{self.path}:{line}"

    @cached_property
    def _key_lines(self) -> KeyLines:
        return KeyLines(self.text)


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
