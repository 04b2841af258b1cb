"""Secrets are masked however the output is split or spelled."""

import json
import os
from urllib.parse import urlencode

import pytest

from edge_agent.functions.supervision.output_capture import LINE_CHARACTERS_MAX, OutputCapture
from edge_agent.functions.supervision.secret_masking import SecretMasker


def capture(*parts: bytes, hidden: str = "hünter2") -> list[str]:
    lines: list[str] = []
    output = OutputCapture(SecretMasker([hidden]), lines.extend)
    for part in parts:
        os.write(output.write_descriptor, part)
        output.read()
    output.close()
    output.read()
    return lines


def test_secret_is_masked_when_it_arrives_byte_by_byte() -> None:
    assert capture(*(bytes([byte]) for byte in "a hünter2\n\nb".encode() + b"\xff")) == ["a ***", "", "b\ufffd"]


@pytest.mark.parametrize("split", range(1, 8))
def test_endless_line_is_passed_on_in_parts_without_cutting_a_secret(split: int) -> None:
    filler, secret = "x" * 2 * LINE_CHARACTERS_MAX, "hünter2".encode()
    lines = capture(filler.encode() + secret[:split], secret[split:])
    assert (len(lines), "".join(lines)) == (2, filler + "***")


def test_secret_of_several_lines_is_masked_line_by_line() -> None:
    assert capture(b"{\n", b"  first\n", b"  second\n", hidden="{\n  first\n  second\n}") == ["{", "  ***", "  ***"]


@pytest.mark.parametrize(
    "spell", [str, repr, json.dumps, lambda text: repr(text.encode()), lambda text: urlencode({"": text})]
)
def test_escaped_secret_is_masked(spell) -> None:
    hidden = 'é a/"b"\\c'
    assert SecretMasker([hidden]).mask(spell(hidden)).strip("b='\"") == "***"


def test_secret_that_begins_with_another_is_masked_whole_and_an_empty_one_masks_nothing() -> None:
    assert SecretMasker(["pin", "pin1234", ""]).mask("a pin1234") == "a ***"
