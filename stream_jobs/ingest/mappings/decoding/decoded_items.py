"""The result of decoding a third-party message.

Limits: an item has at most ITEM_READINGS_MAX readings and ITEM_BYTES_MAX, so that it fits into a batch.
"""

from collections.abc import Callable, Iterator, Sequence
from collections.abc import Mapping as Map
from operator import itemgetter
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from .column_values import CellValue
from .payload_times import DstTime

ITEMS_MAX = 50_000
ITEM_READINGS_MAX = 1000
ITEM_BYTES_MAX = 256 * 1024
READING_BYTES = 20
"""The approximate size of a reading in a batch, without its name."""


class DecodedItem(msgspec.Struct, frozen=True, gc=False):
    """The result of decoding one object or plain value of a message: readings, or one row of the mapping's columns."""

    device: str
    time_us: int
    time_received: bool
    """Whether `time_us` is the time of receipt, because the payload has no valid time."""
    readings: dict[str, float]
    row: tuple[CellValue, ...]
    bytes: int
    """The approximate size in a batch."""
    texts: Map[str, str] = MappingProxyType({})
    """Readings that are not numbers."""
    left_out: tuple[str, ...] = ()
    """The reasons why fields of the message were skipped. Only the message's first item has them."""
    left_out_paths: tuple[str, ...] = ()
    """The path of each of those fields, for their dead letter; see `partial_letters.py`."""
    dst_time: DstTime | None = None
    """The time as it was sent, if it is a local one and the clocks change on its day; see `item_order.py`."""

    @property
    def rows(self) -> int:
        """The number of rows that the item becomes."""
        return len(self.readings) + len(self.texts) or 1

    def count_values(self) -> int:
        """Like `rows`, but a value that is stored as both a number and a text counts once."""
        return len(self.readings.keys() | self.texts.keys()) if self.texts else self.rows

    def split(self) -> Iterator[DecodedItem]:
        """Yield items that have the same readings together, and that each fit into a batch."""
        readings: dict[str, float] = {}
        texts: dict[str, str] = {}
        size = 0
        values: list[tuple[str, float | str]] = [*self.readings.items(), *self.texts.items()]
        for name, value in values:
            value_size = READING_BYTES + len(name.encode()) + (len(value.encode()) if isinstance(value, str) else 0)
            if len(readings) + len(texts) == ITEM_READINGS_MAX or size + value_size > ITEM_BYTES_MAX:
                yield msgspec.structs.replace(self, readings=readings, texts=texts, bytes=size)
                readings = {}
                texts = {}
                size = 0

            if isinstance(value, str):
                texts[name] = value
            else:
                readings[name] = value
            size += value_size
        yield msgspec.structs.replace(self, readings=readings, texts=texts, bytes=size)


class UniformItems(NamedTuple):
    """Items as columns. They have the same readings, or one reading and `names`, or else each is a row of `cells`."""

    devices: list[str]
    times_us: list[int]
    untimed: list[int]
    """The indexes of the items whose time is the time of receipt."""
    readings: dict[str, list[float]]
    bytes: int
    """The approximate size of one item's readings in a batch."""
    cells: Sequence[list[CellValue]] = ()
    """For a mapping with `columns`, the cells of each column."""
    texts: Map[str, list[str]] = MappingProxyType({})
    names: Sequence[str] = ()
    """The name of each item's only reading, if they differ. The column is then called ""."""
    row_bytes: Sequence[int] = ()
    """The approximate size in a batch of each row of `cells`."""
    has_odd_cells: bool = False

    @property
    def rows_per_item(self) -> int:
        return len(self.readings) + len(self.texts) or 1

    def count_bytes(self, part: slice[int, int]) -> int:
        """Return the approximate size of some items in a batch."""
        return sum(self.row_bytes[part]) if self.cells else (part.stop - part.start) * self.bytes

    def name_reading(self, names: Sequence[str]) -> UniformItems:
        """Return the items with a name for the column "", if they have that. There is one name, or one for each."""
        if not names[0]:
            return self
        distinct_names = {*names}
        size = self.bytes + self.rows_per_item * max(map(len, map(str.encode, distinct_names)))
        if len(distinct_names) > 1:
            return self._replace(names=names, bytes=size)

        readings = dict.fromkeys(distinct_names, self.readings[""]) if self.readings else {}
        texts = dict.fromkeys(distinct_names, self.texts[""]) if self.texts else {}
        return self._replace(readings=readings, texts=texts, bytes=size)

    def select(self, indexes: Sequence[int]) -> UniformItems:
        """Return the items at these indexes."""
        pick = make_picker(indexes)
        untimed = [*range(len(indexes))] if self.untimed else []
        if 0 < len(self.untimed) < len(self.devices):
            untimed_before = {*self.untimed}
            untimed = [position for position, index in enumerate(indexes) if index in untimed_before]

        return UniformItems(
            pick(self.devices),
            pick(self.times_us),
            untimed,
            {name: pick(column) for name, column in self.readings.items()},
            self.bytes,
            [*map(pick, self.cells)],
            {name: pick(column) for name, column in self.texts.items()},
            pick(self.names) if self.names else (),
            pick(self.row_bytes) if self.cells else (),
            self.has_odd_cells,
        )


def make_picker(indexes: Sequence[int]) -> Callable[[Sequence[Any]], list[Any]]:
    """Return a function that lists a column's values at these indexes."""
    if len(indexes) < 2:  # `itemgetter` gives a tuple only for several indexes.
        return lambda column: [column[index] for index in indexes]
    get_values = itemgetter(*indexes)
    return lambda column: [*get_values(column)]
