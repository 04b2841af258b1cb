"""Parse the inline script metadata (PEP 723) of a function file.

    # /// script
    # requires-python = ">=3.11"
    # dependencies = ["numpy>=2", "pymodbus"]
    # [tool.edgewater]
    # include = ["model.npz", "lib/*.py"]
    # config = { limit = 90 }
    # ///

The file is decoded as Python decodes it, so a byte order mark, CRLF and an encoding declaration make no difference.
Requirements and versions are checked only roughly here, because the standard library cannot parse them.
"""

from __future__ import annotations

import math
import re
import tomllib
from dataclasses import dataclass, field
from importlib.util import decode_source
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError, quote_value

_OPENING = re.compile(r"# /// ([a-zA-Z0-9-]+)")
_CLOSING = "# ///"
_LIKE_AN_OPENING = re.compile(r"#\s*///\s*script\s*")
_AT_LINE = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)$")
_NESTING_MAX = 16


@dataclass(frozen=True, slots=True)
class ScriptHeader:
    """The header of a function file. All fields are empty if the file has none."""

    dependencies: tuple[str, ...] = ()
    requires_python: str = ""
    include: tuple[str, ...] = ()
    config: dict[str, Any] = field(default_factory=dict)
    warning: str = ""
    """Set if the file has a block that PEP 723 ignores, such as an unclosed one. Show it to the user."""


def read_header(path: Path) -> ScriptHeader:
    """Read the header of the file. Raise RejectError if the file is unreadable or its header is invalid."""
    try:
        source = path.read_bytes()
    except OSError as error:
        raise RejectError(f"function file {path} cannot be read: {error.strerror}; check the path") from None
    return parse_header(source, path)


def parse_header(source: bytes, path: Path | str) -> ScriptHeader:
    """Parse the header in `source`. Raise RejectError, which names `path` and the line, if the header is invalid."""
    if b"///" not in source.replace(b"\0", b""):  # In UTF-16, a header must be an error and not be overlooked.
        return ScriptHeader()
    try:
        lines = decode_source(source).split("\n")
    except (SyntaxError, ValueError, LookupError) as error:
        raise RejectError(f"{path} cannot be decoded: {error}; save the file as UTF-8") from None
    blocks = _find_script_blocks(lines)
    if not blocks:
        return ScriptHeader(warning=_describe_ignored_block(lines, path))
    if len(blocks) > 1:
        raise _second_block_error(path, blocks[1][0])
    start, end = blocks[0]
    document = _parse_toml(lines, start, end, path)
    try:
        return _convert_document(document)
    except RejectError as error:
        raise RejectError(f"{path}:{start + 1}: in the script header, {error}") from None


def _find_script_blocks(lines: list[str]) -> list[tuple[int, int]]:
    """Return the indexes of the opening and the closing line of each closed block of the type `script`."""
    blocks = []
    index = 0
    while index < len(lines):
        start = index
        index += 1
        if opening := _OPENING.fullmatch(lines[start]):
            end = None
            # The last closing line counts, because a multi-line string may contain an earlier one.
            while index < len(lines) and (lines[index] == "#" or lines[index].startswith("# ")):
                if lines[index] == _CLOSING:
                    end = index
                index += 1
            if end is not None and opening[1] == "script":
                blocks.append((start, end))
    return blocks


def _describe_ignored_block(lines: list[str], path: Path | str) -> str:
    for number, line in enumerate(lines, 1):
        if _LIKE_AN_OPENING.fullmatch(line):
            return (
                f"{path}:{number}: this script header is ignored; it must open with exactly `# /// script` and close "
                "with exactly `# ///`, and each line between them must be `#` or begin with `# `"
            )
    return ""


def _second_block_error(path: Path | str, index: int) -> RejectError:
    return RejectError(f"{path}:{index + 1}: this is a second `# /// script` block; merge it into the first")


def _parse_toml(lines: list[str], start: int, end: int, path: Path | str) -> dict[str, Any]:
    try:
        return tomllib.loads("".join(f"{line[2:]}\n" for line in lines[start + 1 : end]))
    # ValueError covers TOMLDecodeError and integers with too many digits.
    except (ValueError, RecursionError) as error:
        position = _AT_LINE.search(str(error))
        index = start + int(position[1]) if position and position[1] else end
        if lines[index] == _CLOSING and index < end:
            if "# /// script" in lines[index:end]:
                raise _second_block_error(path, lines.index("# /// script", index)) from None
            problem = "it continues to a later `# ///`; put an empty line after this one"
        else:
            problem = _AT_LINE.sub("", str(error))
        raise RejectError(f"{path}:{index + 1}: the script header is not valid TOML: {problem}") from None


def _convert_document(document: dict[str, Any]) -> ScriptHeader:
    _check_keys(document, "", ("dependencies", "requires-python", "tool"))
    options = _get_table(_get_table(document, "tool"), "edgewater")
    _check_keys(options, " of [tool.edgewater]", ("include", "config"))
    dependencies = _get_strings(document, "dependencies", '["numpy>=2"]')
    for requirement in dependencies:
        # An installer would take anything else for an option or a path.
        if not (requirement.strip()[:1].isalnum() and requirement.isprintable()):
            raise RejectError(f'the dependency {quote_value(requirement)} is invalid; write it like "numpy>=2"')
    requires_python = document.get("requires-python", "")
    if not isinstance(requires_python, str):
        raise RejectError(f'requires-python is {quote_value(requires_python)}; write it like ">=3.11"')
    config = _get_table(options, "config")
    for key, value in config.items():
        check_config_value(key, value)
    return ScriptHeader(dependencies, requires_python, _get_strings(options, "include", '["lib/*.py"]'), config)


def _check_keys(table: dict[str, Any], where: str, allowed: tuple[str, ...]) -> None:
    for key in table:
        if key not in allowed:
            hint = "put it above the first [table]" if key in ("dependencies", "requires-python") else ""
            if key in ("include", "config"):
                hint = "put it below the line `# [tool.edgewater]`"
            raise RejectError(f"the key {quote_value(key)}{where} is unknown; {hint or 'use ' + ', '.join(allowed)}")


def _get_table(table: dict[str, Any], key: str) -> dict[str, Any]:
    value = table.get(key, {})
    if not isinstance(value, dict):
        raise RejectError(f"{key} is {quote_value(value)}; it must be a table, such as {{ name = 1 }}")
    return value


def _get_strings(table: dict[str, Any], key: str, example: str) -> tuple[str, ...]:
    value = table.get(key, [])
    if not isinstance(value, list) or not all(isinstance(entry, str) for entry in value):
        raise RejectError(f"{key} is {quote_value(value)}; it must be a list of strings, such as {example}")
    return tuple(value)


def check_config_value(key: str, value: object, depth: int = 0) -> None:
    """Raise RejectError unless both JSON and msgpack can carry this TOML value to a device unchanged."""
    if isinstance(value, list | dict):
        if depth == _NESTING_MAX:
            raise RejectError(f"the config value {quote_value(key)} is nested more than {_NESTING_MAX} levels deep")
        for entry in value.values() if isinstance(value, dict) else value:
            check_config_value(key, entry, depth + 1)
    elif not (
        isinstance(value, str)
        or (isinstance(value, int) and -(2**63) <= value < 2**63)
        or (isinstance(value, float) and math.isfinite(value))
    ):
        raise RejectError(
            f"the config value {quote_value(key)} is a date, a time, or a number that is not finite or exceeds "
            "64 bits; put it in quotes"
        )
