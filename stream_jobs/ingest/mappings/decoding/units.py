"""Separate a number from the unit that follows it in a string."""

import re

from edgewater.protocol.reading_values import THOUSANDS_SEPARATORS

_NUMBER_AND_UNIT = re.compile(
    rf"""
    ( [+-]?[0-9]{{1,20}} (?:[{THOUSANDS_SEPARATORS}][0-9]{{3}}){{0,4}} (?:[.,][0-9]{{1,20}})? )
    [ ]? ( [^\s0-9.,:+-]\S{{0,15}} )
    """,
    re.VERBOSE,
)


def split_unit(text: str) -> tuple[str, str]:
    """Split a text such as "21.5 C" into its number and its unit. The unit of any other text is empty."""
    match = _NUMBER_AND_UNIT.fullmatch(text.strip())
    return (match[1], match[2]) if match else (text, "")
