"""Skip the rows of a file that the lake has as live readings, which are those that no import sent.

Each live reading matches one row of a file. Skipped rows are stored with the role "live", which no deletion refers to.
They stand in for the live readings where the lake cannot tell: before its retention's cutoff, or if it is out of reach.
The lake's corrections are read here too, also for the comparison with earlier imports (see `corrected_rows.py`).

Limits: one window of rows is in memory at a time (see `row_store.py`). Readings that no worker has read are not seen.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from edgewater.errors import EdgewaterError
from edgewater.file_formats.planning.plan_description import format_timestamp
from edgewater.install_advice import advise_install
from edgewater.protocol.imported_rows import DeviceCorrections, ImportedRows, RowKey, SeriesKey
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.text.plurals import count_of

from .corrected_rows import CorrectedImports, Place, pair_rows
from .import_store import ImportStore
from .row_store import Block, Label, RowStore, Window, select_overlapping
from .series import Series, count_keys, find_time_range, group_keys

_END_OF_TIME_US = 1 << 63
_DEVICES_SHOWN = 3
_NO_LAKE = f"the lake cannot be opened here ({advise_install('lake')}, and set EDGEWATER_WORKER__LAKE)"

T = TypeVar("T")
Period = tuple[int, int]


@dataclass(slots=True)
class LiveOverlap:
    """The result of comparing one file with the live readings.

    Attributes:
        skipped: The number of the file's readings that equal live ones.
        outranked: The number of those that were skipped, because live ones have other values for their times.
        others: The number of live readings that the file lacks, within the period of a series that it adds to.
        periods: The first and last time of those series, by device.
        unchecked: The reason why some rows could not be compared.
    """

    skipped: int = 0
    outranked: int = 0
    others: int = 0
    periods: dict[str, Period] = field(default_factory=dict)
    unchecked: str = ""

    def format_warnings(self, import_id: int) -> list[str]:
        lines = [f"note: not compared with live readings: {self.unchecked}"] if self.unchecked else []
        if self.others:
            lines.append(
                f"warning: this period already has {count_of(self.others, 'live reading')} with the same names and "
                "other values or times, so sums may count it twice. To keep only the live ones, run `edgewater "
                f"imports undo {import_id}`. To keep only the file's, delete all of the period and import it again:"
            )
        for device, (first_us, last_us) in sorted(self.periods.items())[:_DEVICES_SHOWN]:
            start, end = (format_timestamp(us).replace(" ", "T") for us in (first_us, last_us + 1))
            lines.append(f"  edgewater devices delete-readings {device} --from {start}Z --to {end}Z")
        if len(self.periods) > _DEVICES_SHOWN:
            lines.append(f"  and likewise for {count_of(len(self.periods) - _DEVICES_SHOWN, 'other device')}")
        return lines


@dataclass(slots=True)
class _SeriesTally:
    """The period of a series' queued rows, the live readings in it that no row has matched, and the rows to send."""

    period: Period
    unmatched: int
    sent: int = 0


class LiveComparison:
    """Compares the rows of a store with a lake. `get_lake` returns None if there is no lake here."""

    def __init__(self, store: ImportStore, get_lake: Callable[[], ImportedRows | None]) -> None:
        self._rows = RowStore(store)
        self._get_lake = get_lake
        self._lake_problem = ""

    def _query_lake(self, query: Callable[[ImportedRows], T], default: T) -> T:
        """Return `default` from the first failure on, because a lake that is down must not hold back new rows."""
        if not self._lake_problem:
            try:
                if (lake := self._get_lake()) is not None:
                    return query(lake)
                self._lake_problem = _NO_LAKE
            except (EdgewaterError, OSError) as error:
                self._lake_problem = str(error)
        return default

    def _read_corrections(self, blocks: Iterable[Block]) -> Mapping[str, DeviceCorrections]:
        devices = {block.label.device for block in blocks}
        if not devices:
            return {}
        return self._query_lake(lambda lake: lake.read_corrections(devices), {})

    def _read_overlapping_corrections(self, blocks: Sequence[Block]) -> dict[str, DeviceCorrections]:
        """Return the corrections of the devices whose rows may have been changed within the times of `blocks`."""
        corrections = self._read_corrections(blocks)
        return {
            block.label.device: corrections[block.label.device]
            for block in _select_devices(blocks, corrections)
            if corrections[block.label.device].overlaps(block.first, block.last)
        }

    def find_corrected_imports(self) -> dict[tuple[str, str], CorrectedImports]:
        """Return the corrections that overlap the new rows, by device and stream."""
        return {
            (device, stream): CorrectedImports(corrections, functools.partial(self._select_present, device, stream))
            for stream in (READINGS, READINGS_TEXT)
            for device, corrections in self._read_overlapping_corrections(self._rows.find("new", stream=stream)).items()
        }

    def _select_present(self, device: str, stream: str, places: Collection[Place]) -> set[Place]:
        """Return the places at which the lake has imported rows, or cannot tell."""
        if not places:
            return set()
        times: dict[SeriesKey, list[int]] = {}
        for name, time_us in places:
            times.setdefault((device, name), []).append(time_us)

        stored: dict[SeriesKey, Counter[RowKey]] = self._query_lake(lambda lake: lake.read_imported(stream, times), {})
        present = {key[:2] for keys in stored.values() for key in keys}
        cutoff_us = self._read_cutoff(stream)
        return present | {(name, time_us) for name, time_us in places if time_us < cutoff_us}

    def count_missed_corrections(self, import_id: int) -> Counter[str]:
        """Count the import's queued rows that are in corrected periods, by a description of the correction."""
        missed = Counter[str]()
        for stream in (READINGS, READINGS_TEXT):
            queued = self._rows.find("queued", import_id=import_id, stream=stream)
            corrections = self._read_corrections(queued)
            for block in _select_devices(queued, corrections):
                for name, times, _ in self._rows.read(block):
                    missed.update(
                        corrections[block.label.device].count_missed(name, times, are_numbers=stream == READINGS)
                    )
        return missed

    def list_frozen_tables(self, import_id: int) -> list[str]:
        """Return the tables of jobs that will miss some of the import's queued rows."""
        first_us = {}
        for stream in (READINGS, READINGS_TEXT):
            if queued := self._rows.find("queued", import_id=import_id, stream=stream):
                first_us[stream] = min(block.first for block in queued)
        return self._query_lake(lambda lake: lake.list_frozen_tables(first_us), []) if first_us else []

    def has_lost_rows(self, import_id: int) -> bool:
        """Return True if an import has skipped rows whose live readings were deleted since, other than by retention."""
        for stream in (READINGS, READINGS_TEXT):
            skipped = self._rows.find("live", import_id=import_id, stream=stream)
            corrections = self._read_overlapping_corrections(skipped)
            for window in self._rows.read_windows(skipped):
                live = self._read_live(stream, window, import_id, corrections)
                for label, named in window.items():
                    if any(count_keys([series]) - live[label.device, name] for name, series in named.items()):
                        return True
        return False

    def skip_live_rows(self, import_id: int, only_new: bool = False) -> LiveOverlap:
        """Give the role "live" to the import's queued rows that equal live readings. Call it in a transaction.

        With `only_new`, the rows for whose times the live readings have other values are skipped too.
        """
        overlap = LiveOverlap()
        for stream in (READINGS, READINGS_TEXT):
            if queued := self._rows.find("queued", import_id=import_id, stream=stream):
                self._compare_stream(stream, queued, overlap, only_new)
                overlap.unchecked = self._lake_problem or overlap.unchecked
        return overlap

    def _compare_stream(self, stream: str, queued: Sequence[Block], overlap: LiveOverlap, only_new: bool) -> None:
        import_id = queued[0].label.import_id
        periods = self._find_periods(queued)
        counts: dict[SeriesKey, int] = self._query_lake(lambda lake: lake.count_live(stream, periods), {})
        cutoff_us = self._read_cutoff(stream)
        if any(block.first < cutoff_us for block in queued):
            overlap.unchecked = f"some rows are from a time whose readings have expired in the table {stream}"
        earlier = [
            block
            for block in select_overlapping(self._rows.find("live", stream=stream), queued)
            if block.label.import_id == import_id or block.first < cutoff_us
        ]
        corrections = self._read_overlapping_corrections(queued)

        # Most imports meet no live readings, and their blocks stay as they are.
        devices = {device for device, _ in counts} | {block.label.device for block in earlier} | corrections.keys()
        compared = _select_devices(queued, devices)
        earlier = _select_devices(earlier, {block.label.device for block in compared})
        tallies = {key: _SeriesTally(period, counts.get(key, 0)) for key, period in periods.items()}
        for window in self._rows.read_windows([*compared, *earlier], delete=compared):
            live = self._read_live(stream, window, import_id, corrections)
            # The rows that the file had before it grew ("live") match before its new ones ("queued").
            for label in sorted(label for label in window if label.import_id == import_id):
                self._match_block(label, window[label].values(), live, tallies, overlap, only_new)
        for (device, _), tally in tallies.items():
            if tally.sent and tally.unmatched > 0:
                overlap.others += tally.unmatched
                _extend_period(overlap.periods, device, tally.period)

    def _match_block(
        self,
        label: Label,
        block: Iterable[Series],
        live: Mapping[SeriesKey, Counter[RowKey]],
        tallies: Mapping[SeriesKey, _SeriesTally],
        overlap: LiveOverlap,
        only_new: bool,
    ) -> None:
        """Remove a block's rows from `live`. Store queued rows with their new roles, and count the skipped ones."""
        equal: list[RowKey] = []
        fresh: list[RowKey] = []
        for series in block:
            if (tally := tallies.get((label.device, series.name))) is None:
                continue
            available = live[label.device, series.name]
            first_us, last_us = tally.period
            for key in series.iterate_keys():
                if available.get(key):
                    available[key] -= 1
                    equal.append(key)
                    tally.unmatched -= first_us <= key[1] <= last_us
                else:
                    fresh.append(key)
                    tally.sent += 1
        if label.role != "queued":
            return

        overlap.skipped += len(equal)
        if only_new:
            remaining, preferred = _prefer_live_readings(label.device, fresh, live, tallies)
            overlap.outranked += len(fresh) - len(remaining)
            fresh = remaining
            # They are recorded in place of the file's rows, so that the file is read again when they are deleted.
            equal += preferred
        self._rows.add(label, group_keys(fresh))
        self._rows.add(label._replace(role="live"), group_keys(equal))

    def _find_periods(self, blocks: Iterable[Block]) -> dict[SeriesKey, Period]:
        periods: dict[SeriesKey, Period] = {}
        for block in blocks:
            for series in self._rows.read(block):
                _extend_period(periods, (block.label.device, series.name), find_time_range([series]))
        return periods

    def _read_cutoff(self, stream: str) -> int:
        """Return the time from which the lake knows all live readings."""
        return self._query_lake(lambda lake: lake.read_cutoff(stream), _END_OF_TIME_US)

    def _read_live(
        self, stream: str, window: Window, import_id: int, corrections: Mapping[str, DeviceCorrections]
    ) -> dict[SeriesKey, Counter[RowKey]]:
        """Return the live readings at the times of each series in a window, in the form that the import has."""
        times: dict[SeriesKey, list[int]] = {}
        own_keys: dict[str, list[RowKey]] = {}
        for label, named in window.items():
            device = label.device
            for name, series in named.items():
                times.setdefault((device, name), []).extend(series.times)
                if label.import_id == import_id and device in corrections and name in corrections[device].names:
                    own_keys.setdefault(device, []).extend(series.iterate_keys())

        forms: dict[str, dict[RowKey, list[RowKey]]] = {}
        for device, keys in own_keys.items():
            forms[device] = {key: corrections[device].list_forms(key) for key in keys}
            for name, time_us in {form[:2] for key in keys for form in forms[device][key] if form[0] != key[0]}:
                times.setdefault((device, name), []).append(time_us)

        live = self._read_live_at(stream, window, times)
        for device, keys in own_keys.items():
            counters = [live[device, name] for name in sorted(corrections[device].names) if (device, name) in live]
            live_keys = [key for counter in counters for key in counter.elements()]
            for key, live_key in pair_rows(keys, live_keys, forms[device]):
                live[device, live_key[0]][live_key] -= 1
                live[device, key[0]][key] += 1
        return live

    def _read_live_at(
        self, stream: str, window: Window, times: Mapping[SeriesKey, Sequence[int]]
    ) -> dict[SeriesKey, Counter[RowKey]]:
        """Return the live readings at `times`. The window's skipped rows stand in for those that have expired."""
        if not times:
            return {}
        live = {key: Counter[RowKey]() for key in times}
        stored: dict[SeriesKey, Counter[RowKey]] = self._query_lake(lambda lake: lake.read_live(stream, times), {})
        live |= stored
        # The cutoff is read last, so that it covers whatever retention had deleted before the query.
        cutoff_us = self._read_cutoff(stream)
        for label, named in window.items():
            if label.role == "live":
                for name, series in named.items():
                    live[label.device, name] |= Counter(key for key in series.iterate_keys() if key[1] < cutoff_us)
        return live


def _prefer_live_readings(
    device: str,
    rows: Sequence[RowKey],
    live: Mapping[SeriesKey, Counter[RowKey]],
    tallies: Mapping[SeriesKey, _SeriesTally],
) -> tuple[list[RowKey], list[RowKey]]:
    """Return the rows at whose times `live` has no reading left, and the live readings at the times of the others."""
    places = {key[:2] for key in rows}
    preferred = []
    for name in sorted({name for name, _ in places}):
        keys = [key for key in live[device, name].elements() if key[:2] in places]
        tallies[device, name].unmatched -= len(keys)
        preferred += keys

    occupied = {key[:2] for key in preferred}
    remaining = []
    for key in rows:
        if key[:2] in occupied:
            tallies[device, key[0]].sent -= 1
        else:
            remaining.append(key)
    return remaining, preferred


def _select_devices(blocks: Iterable[Block], devices: Container[str]) -> list[Block]:
    return [block for block in blocks if block.label.device in devices]


def _extend_period(periods: dict[T, Period], key: T, period: Period) -> None:
    ends = (*periods.get(key, ()), *period)
    periods[key] = min(ends), max(ends)
