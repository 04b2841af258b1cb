"""Find the cells of numeric columns that are stored as texts: ids, infinities, and words among measurements.

A plan names only the columns that have such cells, so that all others keep the fast conversion.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec

from edgewater.file_formats.plan import ColumnPlan, FilePosition, Plan
from edgewater.file_formats.reading.blocks import blocks
from edgewater.file_formats.reading.cell_kinds import classify_cell
from edgewater.file_formats.reading.number_formats import BOOLEAN_WORDS, is_infinity, strip_affixes
from edgewater.file_formats.reading.reader import reading_name
from edgewater.protocol.reading_values import looks_like_id

from .column_profile import ColumnProfile, FileProfile

_Series = tuple[str, str]
"""A device and the name of a reading."""


def add_spellings(path: Path, plan: Plan, profile: FileProfile) -> Plan:
    """Return the plan with `keeps_spellings` and `measurements`. This reads the file if it has words among numbers."""
    mixed = [column for column in plan.columns if _has_words_and_numbers(column, profile.columns[column.index])]
    measurements = _find_measurements_with_words(path, plan, mixed) if mixed else {}

    columns = []
    for column in plan.columns:
        keeps_spellings = not column.texts and _has_spellings(column, profile.columns[column.index])
        own = measurements.get(column.index, {})
        columns.append(msgspec.structs.replace(column, keeps_spellings=keeps_spellings, measurements=own))
    return msgspec.structs.replace(plan, columns=tuple(columns), knows_spellings=True)


def without_added_spellings(plan: Plan, earlier: Plan) -> Plan:
    """Return the plan with ids, infinities and words only as numbers, if a release up to 0.9 has made `earlier`."""
    if earlier.knows_spellings:
        return plan

    columns = (msgspec.structs.replace(column, keeps_spellings=False, measurements={}) for column in plan.columns)
    return msgspec.structs.replace(plan, columns=tuple(columns), knows_spellings=False)


def _has_spellings(column: ColumnPlan, profile: ColumnProfile) -> bool:
    shapes = [shape.strip() for shape in profile.shapes]
    has_ids = profile.has_padded_integer or any(map(looks_like_id, shapes))
    # The cells whose shapes were not recorded may be anything.
    return profile.other_cells > 0 or any(map(is_infinity, shapes)) or (has_ids and not column.exact)


def _is_measurement(cell: str, column: ColumnPlan) -> bool:
    """Return True for a number other than 0 and 1, which are a switch's states as on and off are."""
    return cell not in ("0", "1") and classify_cell(strip_affixes(cell, column.affixes)) == "number"


def _has_words_and_numbers(column: ColumnPlan, profile: ColumnProfile) -> bool:
    if column.texts or column.exact:
        return False
    shapes = [shape.strip() for shape in profile.shapes]
    has_words = profile.other_cells > 0 or any(shape.lower() in BOOLEAN_WORDS for shape in shapes)
    return has_words and any(_is_measurement(shape, column) for shape in shapes)


def _find_measurements_with_words(
    path: Path, plan: Plan, columns: Sequence[ColumnPlan]
) -> dict[int, dict[str, tuple[str, ...]]]:
    """Return `measurements` by column index. One column can hold a switch of one device and a gauge of another."""
    with_words: defaultdict[int, set[_Series]] = defaultdict(set)
    with_numbers: defaultdict[int, set[_Series]] = defaultdict(set)
    for block in blocks(path, plan.table, FilePosition()):
        devices = [""] * len(block.lines) if plan.device_index is None else block.columns[plan.device_index]
        name_cells = [block.columns[index] for index in plan.name_indexes]
        for column in columns:
            for cell, device, *parts in set(zip(block.columns[column.index], devices, *name_cells, strict=True)):
                text = cell.strip()
                series = (device.strip(), reading_name(plan, column, parts))
                if text.lower() in BOOLEAN_WORDS:
                    with_words[column.index].add(series)
                elif series not in with_numbers[column.index] and _is_measurement(text, column):
                    with_numbers[column.index].add(series)

    measurements: dict[int, dict[str, tuple[str, ...]]] = {}
    for index, found in with_words.items():
        names = measurements[index] = {}
        for device, name in sorted(found & with_numbers[index]):
            names[device] = (*names.get(device, ()), name)
    return measurements
