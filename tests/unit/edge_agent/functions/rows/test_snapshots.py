"""A yielded row is stored as it was at its `yield`, even if the generator fills the same objects again."""

import pytest

from edgewater.testing import FunctionKit

SOURCE = """\
import array, collections, dataclasses, numpy
from edgewater import child, continuous, every
Pair = collections.namedtuple("Pair", "channel wave")
record = dataclasses.make_dataclass("Record", ["channel", "wave"])(0, None)
def scan():
    wave, row = {wave}, dict()
    for channel in range(3):
        wave[0] = channel
        row.update(channel=channel, wave=wave)
        record.channel, record.wave = channel, wave
        yield {row}
"""
EVERY = "@every(10, stream='channels')\n"
FUNCTIONS = {
    "plain": EVERY + "def adc(): yield from scan()",
    "async": EVERY + "async def adc():\n    for row in scan(): yield row",
    "continuous": "@continuous(stream='channels')\ndef adc(): yield scan()",
    "one child": EVERY + "def adc(): return child('a', scan())",
    "children": EVERY + "def adc():\n    for row in scan(): yield child('a', row)",
    "children with lists": EVERY + "def adc():\n    for row in scan(): yield child('a', [row])",
}
CASES = [
    *[(kind, "row", "[0.0]") for kind in FUNCTIONS],
    ("plain", "record", "numpy.zeros(1)"),
    ("plain", "Pair(channel, wave)", "array.array('f', [0])"),
    ("plain", "row", "memoryview(array.array('h', [0]))"),
]


@pytest.mark.parametrize(("kind", "row", "wave"), CASES)
def test_reused_row_and_array_are_stored_as_they_were_yielded(tmp_path, kind, row, wave):
    file = tmp_path / "adc.py"
    file.write_text(SOURCE.format(row=row, wave=wave) + FUNCTIONS[kind])

    with FunctionKit(file) as kit:
        if kind == "continuous":
            kit.pull(1)
        kit.advance(1)
        stored = [(row["channel"], list(row["wave"])) for row in kit.rows("channels")]

    assert stored == [(0, [0]), (1, [1]), (2, [2])]
