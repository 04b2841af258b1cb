"""Test the format `text`: pairs of names and values, and separated values."""

import pytest

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.formats.delimited_text import parse_delimited_text
from stream_jobs.ingest.mappings.formats.detection import detect_format


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("t=21.5 h=40", {"t": "21.5", "h": "40"}),
        ("id=7&at=2026-03-14 08:00:00&t=1", {"id": "7", "at": "2026-03-14 08:00:00", "t": "1"}),
        ("Temp: 21.5 C, Hum: 40 %", {"Temp": "21.5 C", "Hum": "40 %"}),
        ("t|25|h|40", {"t": "25", "h": "40"}),
        ("21.5,,40", {"0": "21.5", "1": "", "2": "40"}),
        ("21,5;40", {"0": "21,5", "1": "40"}),
        ("2026-03-14 08:00:00 21.5", {"0": "2026-03-14 08:00:00", "1": "21.5"}),
        ("230.1 -3", {"0": "230.1", "1": "-3"}),
        ("1773475200.5:3", {"0": "1773475200.5", "1": "3"}),
        ("t,h\r\n1,2\r\n3,4", [{"t": "1", "h": "2"}, {"t": "3", "h": "4"}]),
        ("1,2,3\n4,5,6", [{"0": "1", "1": "2", "2": "3"}, {"0": "4", "1": "5", "2": "6"}]),
    ],
)
def test_text_with_numbers_is_detected_and_split(text: str, expected: object) -> None:
    assert detect_format("t", [text.encode()])[:2] == ("text", [expected])


@pytest.mark.parametrize(
    "text",
    ["21,5", "1.013,2", "1,013.2", "21,5 C", "08:00:01", "01 67 10", "door open", "a=b", "0A,1F,33", "Mar 14, 2026"],
)
def test_single_values_and_words_are_not_taken_for_lists(text: str) -> None:
    assert detect_format("t", [text.encode()])[:2] == ("json", [text])


def test_repeated_name_is_rejected() -> None:
    with pytest.raises(DecodeError, match="'t' is there twice"):
        parse_delimited_text(b"t=1 t=2")
