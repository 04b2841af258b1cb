"""Find a number such as `1,480` among decoded items, which is only a text until the mapping has `decimal`. No I/O.

The search looks at the results, so it is the same for every decoding path, and their caches hide nothing from it.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from edgewater.errors import quote_value
from edgewater.protocol.reading_values import DecimalMark, needs_decimal_mark
from edgewater.protocol.sibling_columns import OddCell
from stream_jobs.ingest.mappings.definition.rules import ColumnRule, MappingRule

from .decoded_items import DecodedItem, UniformItems
from .units import split_unit


class AmbiguousNumber(NamedTuple):
    topic: str
    device: str
    name: str
    text: str
    is_column: bool = False

    def describe(self) -> str:
        """Return the problem and its remedy. They follow the mapping's name in a sentence."""
        keep_text = "declare the column as string" if self.is_column else f"list {quote_value(self.name)} in `texts`"
        return (
            f"stores {quote_value(self.text)} on {quote_value(self.topic)} only as text, so thresholds and sums miss "
            f"it in {quote_value(self.name)} of device {self.device}; if its senders write one and a half as 1.5, add "
            f'decimal = "." to it, if as 1,5, add decimal = ",", and if that is no number, {keep_text}'
        )


def find_in_item(rule: MappingRule, topic: str, item: DecodedItem) -> AmbiguousNumber | None:
    for name, text in item.texts.items():
        if name not in item.readings and _is_ambiguous(rule, text) and not _is_listed_as_text(rule, name):
            return AmbiguousNumber(topic, item.device, name, text)

    if item.row and OddCell in map(type, item.row):
        for column, cell in zip(rule.columns, item.row, strict=True):
            if isinstance(cell, OddCell) and _is_ambiguous_cell(rule, column, cell):
                return AmbiguousNumber(topic, item.device, column.name, str(cell.value), is_column=True)
    return None


def find_in_uniform(rule: MappingRule, topics: Sequence[str], items: UniformItems) -> AmbiguousNumber | None:
    """Like `find_in_item()`. There is a topic for each item, or one for all."""
    for index, name, text in _list_ambiguous_values(rule, items):
        topic = topics[index] if len(topics) > 1 else topics[0]
        return AmbiguousNumber(topic, items.devices[index], name, text, is_column=bool(rule.columns))
    return None


def _list_ambiguous_values(rule: MappingRule, items: UniformItems) -> Iterator[tuple[int, str, str]]:
    """Yield the index of the item, the name and the text. A rule with `texts` never gives uniform items."""
    for name, texts in items.texts.items():
        if name not in items.readings:
            for text in dict.fromkeys(texts):
                if _is_ambiguous(rule, text):
                    index = texts.index(text)
                    yield index, name or items.names[index], text

    if items.has_odd_cells:
        for column, cells in zip(rule.columns, items.cells, strict=True):
            for index, cell in enumerate(cells):
                if isinstance(cell, OddCell) and _is_ambiguous_cell(rule, column, cell):
                    yield index, column.name, str(cell.value)


def _is_ambiguous(rule: MappingRule, text: str) -> bool:
    if text >= "A" or ":" in text:  # Most texts are words or times.
        return False
    if rule.units and (parts := split_unit(text))[1] in rule.units:
        text = parts[0]
    return rule.decimal is DecimalMark.UNKNOWN and needs_decimal_mark(text)


def _is_ambiguous_cell(rule: MappingRule, column: ColumnRule, cell: OddCell) -> bool:
    return column.type in ("float64", "int64") and isinstance(cell.value, str) and _is_ambiguous(rule, cell.value)


def _is_listed_as_text(rule: MappingRule, name: str) -> bool:
    """Return True if `texts` has the reading's name, its end, or the field that `names` renames to it."""
    if rule.texts is None:
        return False
    levels = name.split(".")
    ends = [".".join(levels[start:]) for start in range(len(levels))]
    fields = [field for field, new_name in rule.names.items() if new_name in ends]
    return rule.texts.covers(name, (*ends, *fields))
