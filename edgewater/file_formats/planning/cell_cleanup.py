"""Set aside what surrounds a column's numbers: words for missing values, currency signs and unusual units."""

from __future__ import annotations

import dataclasses
import re
from collections import Counter
from collections.abc import Sequence

from edgewater.file_formats.reading.number_formats import cell_shape, is_number, strip_affixes

from .columns import ClassifiedColumn

_AFFIXED_NUMBER = re.compile(r"[-(]?([$€£¥₹])?\s?-?\d[\d.,]*(\s?)([^\d\s.,:)+-][^\d\s)]{0,9}[23]?)?\)?")
_LIST = re.compile(r"-?9+(\.9+)?(,-?9+(\.9+)?){2,}")


def detect_affixes(column: ClassifiedColumn) -> tuple[str, ...]:
    """Return the currency sign or unknown unit that nearly all cells have, as in $1.50 or 3 kVArh, or nothing."""
    if column.numbers > 0.1 * column.filled or column.has_times or len(column.survey.distinct - {""}) < 2:
        return ()
    counts: Counter[tuple[str, ...]] = Counter()
    for shape, (cell, _) in column.survey.examples.items():
        match = _AFFIXED_NUMBER.fullmatch(cell.strip())
        # 3A and 12B are labels, but 3 A and 1.2B are not.
        if match is not None and (match[1] or match[2] or re.search(r"\d[.,]\d", cell)):
            counts[tuple(filter(None, (match[1], match[3])))] += column.survey.shapes[shape]
    counts.pop((), None)
    return next(iter(counts)) if len(counts) == 1 and 2 * counts.total() > column.filled else ()


def find_list(column: ClassifiedColumn, *, mixed: bool = True) -> str:
    """Return an example if the column holds lists of numbers, some of which look like one number, or else "".

    Either all such cells have four or more groups of three digits, as in 120,118,121,119, or (with `mixed`) a fifth of
    the cells are lists that cannot be one number, as in 1,2,3.
    """
    numbers = column.number_examples
    if numbers and all(re.fullmatch(r"\d{3}([.,])\d{3}(\1\d{3}){2,}", cell) for cell in numbers):
        return numbers[0]
    lists = [shape for shape in column.survey.shapes if _LIST.fullmatch(shape.strip()) and not is_number(shape.strip())]
    if mixed and numbers and 5 * sum(column.survey.shapes[shape] for shape in lists) >= column.filled:
        return column.survey.examples[lists[0]][0].strip()
    return ""


def clean_column(column: ClassifiedColumn, words: Sequence[str], affixes: Sequence[str]) -> ClassifiedColumn:
    """Return the column as it would be without the cells in `words`, and without `affixes` around its numbers."""
    if not words and not affixes:
        return column
    shapes: Counter[str] = Counter()
    examples: dict[str, tuple[str, int]] = {}
    for shape, (cell, line) in column.survey.examples.items():
        cleaned = "" if cell.strip() in words else strip_affixes(cell, affixes)
        shapes[cell_shape(cleaned)] += column.survey.shapes[shape]
        examples.setdefault(cell_shape(cleaned), (cleaned, line))
    return ClassifiedColumn(
        column.index, column.name, dataclasses.replace(column.survey, shapes=shapes, examples=examples)
    )
