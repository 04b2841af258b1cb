"""Draw numbers as small charts of block characters.

Limits: a chart has at most `width` columns and `height` lines. Neighbouring values are averaged to fit.
"""

import itertools
import math
from collections.abc import Sequence

from edgewater.text.numbers import format_number, format_pair
from edgewater.text.tables import display_width

_EIGHTHS = " ▁▂▃▄▅▆▇█"
_ASCII = " ...::::#"
_PARTS = " ▏▎▍▌▋▊▉█"


def _average_into_buckets(values: Sequence[float], width: int) -> list[float]:
    if len(values) <= width:
        return list(values)
    edges = [round(i * len(values) / width) for i in range(width + 1)]
    return [sum(values[a:b]) / (b - a) for a, b in itertools.pairwise(edges)]


def render_column_chart(
    values: Sequence[float | None],
    *,
    width: int = 60,
    height: int = 6,
    unit: str = "",
    ascii_only: bool = False,
) -> list[str]:
    """Draw the finite `values` from left to right as vertical bars, with the minimum and maximum labelled.

    None leaves a blank column. If there is a None, nothing is averaged, so `values` must have at most `width` entries.
    Return `height` lines, or one line that says that there is nothing to draw.
    """
    finite = [value for value in values if value is not None and math.isfinite(value)]
    if not finite:
        return ["(no values)"]

    bars: Sequence[float | None] = values if None in values else _average_into_buckets(finite, width)
    drawn = [value for value in bars if value is not None]
    low, high = min(drawn), max(drawn)
    # Halve the values, because the difference between two extreme floats could overflow.
    span = (high / 2 - low / 2) or 1.0
    # A level is a bar's height in eighths of a line. The lowest value gets one, so that it differs from a blank.
    levels = [0 if value is None else max(1, round((value / 2 - low / 2) / span * height * 8)) for value in bars]

    top, bottom = (text + unit for text in format_pair(high, low))
    margin = max(len(top), len(bottom))
    glyphs = _ASCII if ascii_only else _EIGHTHS
    lines = []
    for line in range(height, 0, -1):
        if line == height:
            label = top
        elif line == 1:
            label = bottom
        else:
            label = ""
        cells = "".join(glyphs[min(8, max(0, level - (line - 1) * 8))] for level in levels)
        lines.append(f"{label:>{margin}} |{cells}".rstrip())
    return lines


def render_bar_chart(
    labels: Sequence[str], values: Sequence[float], *, width: int, ascii_only: bool = False
) -> list[str]:
    """Draw a horizontal bar from zero for each value. All `values` must be finite, and all `labels` equally wide."""
    highest = max((abs(value) for value in values), default=0.0) or 1.0
    numbers = [format_number(value) for value in values]
    bar_width = max(1, width - max(map(display_width, labels), default=0) - max(map(len, numbers), default=0) - 3)
    lines = []
    for label, value, number in zip(labels, values, numbers, strict=True):
        eighths = round(abs(value) / highest * bar_width * 8)
        if ascii_only:
            bar = "#" * round(eighths / 8)
        else:
            full_cells, remainder = divmod(eighths, 8)
            bar = "█" * full_cells + _PARTS[remainder].strip()
        lines.append(f"{label} |{bar} {number}".rstrip())
    return lines
