"""Recognize readings that may start or end an alarm, so that mappings and workers pass them on without delay.

With low traffic, rows move on every two seconds, which spares the disk and the CPU. The alarm service therefore lists
its thresholds in a file of the run directory, and a value that crosses one is an exception.

Guarantees: this only affects when rows move on. The alarm service evaluates all rows in the lake either way.

Limits: the last value of at most SERIES_MAX series is remembered.
"""

import logging
import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.child_batches import is_child_batch, resolve_children
from edgewater.protocol.columns import Column
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.protocol.streams import DEVICE, READINGS
from edgewater.protocol.wire import MULTI_DEVICE_VERSION, Kind, decode_columns, decode_header
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.file_versions import FileVersion, file_version

_log = logging.getLogger(__name__)

SERIES_MAX = 20_000
_FILE_NAME = "alarms.thresholds"
_STREAM_SEPARATOR = "\0"


class ReadingThresholds(msgspec.Struct):
    """The thresholds of all rules for one reading, in ascending order. `by_device` has those from the registry.

    A debounced rule decides after the crossing: at the first value after one of `delays_s`, or within `values` values.
    With `is_confirmation`, the reading confirms a control, and each change of it is urgent.
    """

    limits: list[float] = []
    by_device: dict[str, list[float]] = {}
    delays_s: list[float] = []
    values: int = 1
    is_confirmation: bool = False


def name_column(stream: str, column: str) -> str:
    """Return the name under which the thresholds of a stream's column are listed among those of the readings."""
    return f"{stream}{_STREAM_SEPARATOR}{column}".lower()


def write_thresholds(run_dir: Path, thresholds: Mapping[str, ReadingThresholds]) -> None:
    """Pass the thresholds, by reading, to the services that have this run directory. Raise OSError on failure."""
    with open_replacement(run_dir / _FILE_NAME, Sync.NOTHING) as file:
        file.write(msgspec.msgpack.encode(thresholds))


@dataclass(slots=True)
class _Series:
    """`zone` numbers the range between two thresholds in which the last `values` values were, or is their text."""

    zone: int | str
    entered_us: int
    last_us: int
    values: int = 0
    last_value: float | str | None = None


class ThresholdWatch:
    """Follows the readings and columns that the thresholds in `run_dir` are about."""

    def __init__(self, run_dir: Path) -> None:
        self._file = run_dir / _FILE_NAME
        self._file_version: FileVersion = None
        self._thresholds: dict[str, ReadingThresholds] = {}
        self._streams: set[str] = set()
        self._series: dict[tuple[str, str], _Series] = {}

    def reload(self) -> bool:
        """Read the file if it has changed, and return True if there are thresholds."""
        if self._file_version != (version := file_version(self._file)):
            self._file_version = version
            self._thresholds = {}
            self._series = {}
            try:
                if version is not None:
                    content = self._file.read_bytes()
                    self._thresholds = msgspec.msgpack.decode(content, type=prepare_type(dict[str, ReadingThresholds]))
            except (OSError, *DECODE_ERRORS) as error:
                _log.warning("alarms may be up to two seconds late, because %s cannot be read: %s", self._file, error)
            self._streams = {name.split(_STREAM_SEPARATOR)[0] for name in self._thresholds if _STREAM_SEPARATOR in name}
        return bool(self._thresholds)

    def is_confirmation(self, name: str) -> bool:
        return name in self._thresholds and self._thresholds[name].is_confirmation

    def is_urgent(self, messages: Iterable[bytes]) -> bool:
        """Return True if a number in these log records may start or end an alarm. Pass each record only once."""
        # `any()` would stop at the first urgent value, but `follow()` has to remember all of them.
        return sum(self.follow(*row) for message in messages for row in self._list_watched_rows(message)) > 0

    def _list_watched_rows(self, message: bytes) -> Iterator[tuple[str, str, int, float]]:
        """Yield the device, name, timestamp and value of each reading or cell that has thresholds."""
        try:
            header, body = decode_header(message)
            is_watched = header.stream == READINGS or header.stream.lower() in self._streams
            if header.kind is not Kind.BATCH or not is_watched:
                return

            # These are decoded first, because the other columns are needed only if something is watched.
            columns = {column.name: column for column in decode_columns(header, body)}
            watched = self._decode_watched_values(header.stream, columns)
            if not watched:
                return

            times = decode_column_values(columns["ts"])
            if is_child_batch(header):
                devices = decode_column_values(resolve_children(header, [*columns.values()]))
            elif header.body_version == MULTI_DEVICE_VERSION:
                devices = decode_column_values(columns[DEVICE])
            else:
                devices = [header.device] * header.rows
        except DecodeError, LookupError, UnicodeDecodeError:
            return  # The micro-batch stores this record as a dead letter, with the reason.

        for names, values in watched:
            for device, name, at_us, value in zip(devices, names, times, values, strict=True):
                if name in self._thresholds and type(at_us) is int and isinstance(value, int | float):
                    yield device, name, at_us, value

    def _decode_watched_values(self, stream: str, columns: Mapping[str, Column]) -> list[tuple[list[Any], list[Any]]]:
        """Return each row's name and value, once for readings and once for each watched column of another stream."""
        if stream == READINGS:
            names = decode_column_values(columns["name"])
            return (
                [] if self._thresholds.keys().isdisjoint(names) else [(names, decode_column_values(columns["value"]))]
            )

        siblings = find_siblings(columns)
        watched = []
        for column in columns.values():
            name = name_column(stream, siblings.get(column.name, column.name))
            if name in self._thresholds:
                watched.append(([name] * column.rows, decode_column_values(column)))
        return watched

    def follow(self, device: str, name: str, at_us: int, value: object) -> bool:
        """Remember a watched number or text, and return True if a rule may decide on it."""
        thresholds = self._thresholds.get(name)
        if thresholds is None:
            return False

        zone: int | str
        if isinstance(value, str):
            zone = value
        elif isinstance(value, int | float) and not math.isnan(value):
            zone = _find_zone(thresholds.limits, value) + _find_zone(thresholds.by_device.get(device, []), value)
        else:
            return False

        series = self._series.get((device, name))
        if series is None and len(self._series) >= SERIES_MAX:
            return False
        if series is None or series.zone != zone:
            series = self._series[device, name] = _Series(zone, at_us, at_us)

        # These are the times that the series had spent in its zone at the previous value and at this one.
        before_s = (series.last_us - series.entered_us) / 1e6
        after_s = (at_us - series.entered_us) / 1e6
        series.last_us = at_us
        series.values += 1
        has_changed, series.last_value = series.last_value != value, value
        if has_changed and thresholds.is_confirmation:
            return True
        return series.values <= thresholds.values or any(before_s < delay <= after_s for delay in thresholds.delays_s)


def _find_zone(limits: list[float], value: float) -> int:
    """Return a number that grows when `value` reaches a limit, and again when it passes it."""
    return bisect_left(limits, value) + bisect_right(limits, value)
