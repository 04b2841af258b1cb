"""The PEP 723 header of a function file."""

import codecs
import itertools
import re
import tomllib

import pytest

from edgewater.errors import RejectError
from edgewater.scripts.header import ScriptHeader, parse_header, read_header

HEADER = """\
# /// script
# requires-python = ">=3.11"
# dependencies = ["numpy>=2", "pymodbus"]
#
# [tool.uv]
# anything = 1
# [tool.edgewater]
# include = ["model.npz", "lib/*.py"]
# config = { limit = 90, unit = "°C", on = true, steps = [0.5] }
# ///
import numpy
"""
EXPECTED = ScriptHeader(
    ("numpy>=2", "pymodbus"),
    ">=3.11",
    ("model.npz", "lib/*.py"),
    {"limit": 90, "unit": "°C", "on": True, "steps": [0.5]},
)
PEP_REGEX = r"(?m)^# /// (?P<type>[a-zA-Z0-9-]+)$\s(?P<content>(^#(| .*)$\s)+)^# ///$"


def block(*lines: str) -> bytes:
    return "".join(f"# {line}\n" for line in ("/// script", *lines, "///")).encode()


@pytest.mark.parametrize(
    "source",
    [
        HEADER.encode(),
        codecs.BOM_UTF8 + HEADER.encode(),
        codecs.BOM_UTF8 + HEADER.replace("\n", "\r\n").encode(),
        HEADER.replace("\n", "\r").encode(),
        f"# coding: latin-1\n{HEADER}".encode("latin-1"),
        f"#!/usr/bin/env python\nx = 1\n# /// other\n# a = 1\n# ///\n\n{HEADER}".encode(),
        HEADER.removesuffix("\nimport numpy\n").encode(),
        HEADER.replace("import numpy", "# a comment").encode(),
    ],
    ids=["plain", "bom", "crlf", "cr", "latin-1", "after other lines", "at the end", "before a comment"],
)
def test_header_is_the_same_however_the_file_is_saved(source: bytes) -> None:
    assert parse_header(source, "f.py") == EXPECTED


def test_file_without_a_header_or_with_an_empty_one_needs_nothing() -> None:
    assert parse_header(b"x = '\xff'\n", "f.py") == parse_header(block(), "f.py") == ScriptHeader()


def test_closing_line_inside_a_string_does_not_close_the_block() -> None:
    source = block("[tool.edgewater.config]", "text = '''", "///", "/// script", "'''")
    assert parse_header(source, "f.py").config == {"text": "///\n/// script\n"}


def test_parser_agrees_with_the_reference_implementation_of_the_pep() -> None:
    lines = ["# /// script", "# ///", "# /// ", '# dependencies = ["a"]', "#", "#x", ""]
    accepted = 0
    for middle in itertools.product(lines, repeat=3):
        text = "\n".join(["# /// script", "#", *middle])
        matches = list(re.finditer(PEP_REGEX, text))
        try:
            content = "".join(f"{line[2:]}\n" for line in matches[0]["content"].splitlines()) if matches else ""
            expected = tuple(tomllib.loads(content).get("dependencies", ()))
        except tomllib.TOMLDecodeError:
            with pytest.raises(RejectError):
                parse_header(text.encode(), "f.py")
        else:
            assert parse_header(text.encode(), "f.py").dependencies == expected, text
            accepted += bool(expected)
    assert accepted > 5


@pytest.mark.parametrize("change", [("# ///\n", ""), ("# ///\n", "# /// \n"), ("#\n", "\n"), ("# /// s", "#/// s")])
def test_malformed_block_is_ignored_with_a_warning(change: tuple[str, str]) -> None:
    header = parse_header(HEADER.replace(*change).encode(), "f.py")
    assert header.dependencies == ()
    assert header.warning.startswith("f.py:1: this script header is ignored")


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (block("") + b"\n" + block(""), "f.py:5: this is a second `# /// script` block"),
        (block("") + block(""), "f.py:4: this is a second `# /// script` block"),
        (block("") + b"# ///\n", "f.py:3: .* continues to a later"),
        (b"\n" + block("", "dependencies = numpy"), "f.py:4: the script header is not valid TOML: Invalid value"),
        (block("dependencies = ["), "f.py:3: the script header is not valid TOML"),
        (block("a = " + "[" * 5000), "not valid TOML"),
        (block('dependencies = "numpy"'), "dependencies is 'numpy'; it must be a list of strings"),
        (block('dependencies = ["--index-url x"]'), "the dependency '--index-url x' is invalid"),
        (block(r'dependencies = ["a\n-e ."]'), "the dependency .* is invalid"),
        (block("requires-python = 3.11"), "requires-python is 3.11"),
        (block("dependencys = []"), "'dependencys' is unknown; use dependencies"),
        (block("include = []"), r"put it below the line `# \[tool.edgewater\]`"),
        (block("[tool.edgewater]", "dependencies = []"), "put it above the first"),
        (block("tool = 1"), "tool is 1; it must be a table"),
        (block("tool.edgewater.config.at = [07:00:00]"), "'at' is a date, a time"),
        (block("tool.edgewater.config.x = nan"), "'x' is a date, a time, or a number"),
        (block(f"tool.edgewater.config.x = {2**63}"), "exceeds 64 bits"),
        (block("tool.edgewater.config.x = " + "[" * 17 + "]" * 17), "nested more than 16"),
        (block("") + b"x = '\xff'", "f.py cannot be decoded: .* save the file as UTF-8"),
        (HEADER.encode("utf-16"), "f.py cannot be decoded"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_invalid_header_is_rejected_with_its_cause(source: bytes, message: str) -> None:
    with pytest.raises(RejectError, match=message):
        parse_header(source, "f.py")


def test_missing_file_is_rejected(tmp_path) -> None:
    with pytest.raises(RejectError, match="cannot be read: No such file"):
        read_header(tmp_path / "f.py")
