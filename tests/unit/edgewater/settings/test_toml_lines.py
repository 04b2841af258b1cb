"""Test that each key of a TOML file gets its line, with work in proportion to the file's size."""

import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_lines import KeyLines

TEXT = '''\
# name = "in a comment"
note = """
[[alarms]]
name = "in a text"
"""
[controls.pump.on]
closed = true
[controls.pump]  # after its own table
off = { closed = false, more = { depth = 1 } }
'send'.topic = 'a'
  [[alarms]]
name = "first"
to = [
  "mail",  # ]
  ["nested"]
]
[[alarms.steps]]
after = 1
[to."a.b"]
start = \'\'\'
{"name": [1]}
\'\'\'
[[alarms]]
[[alarms.steps]]
[[alarms.steps]]
after = 2
[alarms.set]
pump = "on"'''


def list_paths(value: Any, path: tuple[str | int, ...] = ()) -> Iterator[tuple[str | int, ...]]:
    if isinstance(value, (dict, list)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield (*path, key)
            yield from list_paths(item, (*path, key))


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_each_key_gets_the_line_after_the_longest_valid_start_of_the_file_that_lacks_it(line_end: str) -> None:
    lines = [line + line_end for line in TEXT.split("\n")]
    expected: dict[tuple[str | int, ...], int] = {}
    valid_lines = 0
    for count in range(1, len(lines) + 1):
        try:
            tables = tomllib.loads("".join(lines[:count]))
        except tomllib.TOMLDecodeError:
            continue
        for path in list_paths(tables):
            expected.setdefault(path, valid_lines + 1)
        valid_lines = count

    key_lines = KeyLines("".join(lines).rstrip())

    assert expected["alarms", 1, "steps", 1, "after"] == 26
    assert {path: key_lines.find(path) for path in expected} == expected


@pytest.mark.parametrize("path", [(), ("name",), ("alarms", 1, "name"), ("alarms", 2), ("to", "a")])
def test_a_missing_key_has_no_line(path: tuple[str | int, ...]) -> None:
    assert KeyLines(TEXT).find(path) is None


def test_a_key_within_a_value_of_several_lines_gets_the_line_with_its_name() -> None:
    assert KeyLines('alarms = [\n  { name = "a" },\n  { above = 1 },\n]\n').find(("alarms", 1, "above")) == 3


def test_a_line_separator_of_unicode_does_not_count_as_a_line() -> None:
    assert KeyLines('a = "one\u2028two"\nb = 1\n').find(("b",)) == 2


def test_locating_every_table_parses_each_character_only_a_few_times(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = 300
    text = "".join(f'[controls.pump{number}]\ncall = "relay"\n[[alarms]]\nset = 1\n' for number in range(count))
    text += "[project]\nfiles = [\n" + '  ["relay.py"],\n' * count + "]\n"
    file = tmp_path / "edgewater.toml"
    file.write_text(text)
    document = TomlFile.read(file)
    parsed = []
    loads = tomllib.loads

    def record(part: str) -> dict[str, Any]:
        parsed.append(len(part))
        return loads(part)

    monkeypatch.setattr(tomllib, "loads", record)

    for number in range(count):
        assert document.location("controls", f"pump{number}", "call") == f"{file}:{4 * number + 2}"
        assert document.location("alarms", number, "set") == f"{file}:{4 * number + 4}"
    assert 0 < sum(parsed) < 2 * len(text)
