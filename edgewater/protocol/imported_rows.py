"""How the rows of an import are identified in the lake, and what the importer asks of a lake.

Each import has a random tag of 16 hex digits. Its readings have the function `import`, and the tag as their
`function_version`. Its dead letters have the tag at the end of their reason.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol, TypeAlias

Value: TypeAlias = float | str
RowKey: TypeAlias = tuple[str, int, Value]
"""A reading's name, time and value, or a dead letter's reason, line number and payload."""
SeriesKey: TypeAlias = tuple[str, str]
"""A device and the name of a reading."""
Sessions: TypeAlias = Mapping[tuple[str, int], int]
"""The last seq of each device and epoch."""


class RowRange(NamedTuple):
    """The rows of one import, device and table, from time (or line) `first` up to and including `last`."""

    tag: str
    device: str
    table: str
    first: int
    last: int


class DeviceCorrections(Protocol):
    """What `devices correct-readings` has done to one device. `lake.devices.corrected_forms` implements it."""

    names: set[str]
    """The old and new names of the corrected readings."""

    def overlaps(self, first_us: int, last_us: int) -> bool:
        """Return True if rows within these times may have been changed."""

    def list_forms(self, key: RowKey) -> list[RowKey]:
        """Return `key` first, and then the row with its other names and with the values that it may have been given."""

    def count_missed(self, name: str, times: Sequence[int], *, are_numbers: bool) -> Counter[str]:
        """Count the new rows that are in corrected periods, by a description of the latest correction."""


class LiveReadings(Protocol):
    """The readings that no import sent, including uncommitted ones. `lake.devices.live_readings` implements it."""

    def read_cutoff(self, table: str) -> int:
        """Return the time before which retention may have deleted rows."""

    def count_live(self, table: str, periods: Mapping[SeriesKey, tuple[int, int]]) -> dict[SeriesKey, int]:
        """Count the readings of each series from its first to its last time. Series without any are left out."""

    def read_live(self, table: str, times: Mapping[SeriesKey, Sequence[int]]) -> dict[SeriesKey, Counter[RowKey]]:
        """Return the readings of each series at exactly these times. Series without any are left out."""


class ImportedRows(LiveReadings, Protocol):
    """The imported rows in a lake. `lake.devices.import_deletion` implements it."""

    def read_corrections(self, devices: Iterable[str]) -> Mapping[str, DeviceCorrections]:
        """Return the corrections of those `devices` that have any."""

    def read_imported(self, table: str, times: Mapping[SeriesKey, Sequence[int]]) -> dict[SeriesKey, Counter[RowKey]]:
        """Like `read_live()`, but return the readings that imports sent."""

    def check_deletable(self, ranges: Sequence[RowRange]) -> None:
        """Raise StopError if aggregates of these rows would remain, because the rows themselves have expired."""

    def wait_for(self, sessions: Sessions, timeout_s: float) -> list[str]:
        """Wait until the lake has these batches, and return the jobs that lack them. Raise StopError on a timeout."""

    def delete(self, ranges: Mapping[RowRange, Counter[RowKey]]) -> None:
        """Delete the rows in each range, except for as many of each as its counter says. This is idempotent."""

    def list_frozen_tables(self, first_us: Mapping[str, int]) -> list[str]:
        """Return the tables of jobs whose frozen results would miss new rows, given their first time by stream."""

    def list_unreachable_tables(self) -> list[str]:
        """Return the tables of jobs whose results do not follow a deletion."""

    def close(self) -> None:
        """Close the lake."""


def format_import_mark(tag: str) -> str:
    """Return the end of the reason of an import's dead letters."""
    return f" (import tag {tag})"


def build_row_keys(names: Iterable[str], times: Iterable[int], values: Iterable[Value]) -> Iterator[RowKey]:
    """Return the keys of rows. Every NaN becomes the same object, so that the keys compare equal."""
    return zip(names, times, [value if value == value else math.nan for value in values], strict=False)  # noqa: PLR0124 - false for NaN
