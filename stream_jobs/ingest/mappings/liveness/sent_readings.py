"""Remember across restarts which of the readings in `ends_offline` each device has sent.

All mappings of a process share the record, so it outlasts an edit or a renaming. Its file has a line of JSON for each
reading. A line is appended only for a device's first value, which spares flash storage.

Guarantees: what `save()` has written survives `kill -9`. Later values and their times survive a clean stop.

Limits: at most READINGS_MAX readings are kept, of the devices that have sent most recently.
"""

import threading
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.text.name_patterns import make_matcher

READINGS_MAX = 100_000


class SentReading(msgspec.Struct, array_like=True, gc=False):
    device: str
    name: str
    first_received_us: int
    received_us: int
    time_us: int
    """The timestamp of the last value, which may be from the device's clock."""
    number: float | None = None


class SentReadings:
    """The record is thread-safe. If its file fails, `alert` is called and the mappings go on."""

    def __init__(self, path: Path | None, alert: Callable[[str], None]) -> None:
        self._path = path
        self._alert = alert
        self._lock = threading.Lock()
        self._by_device: OrderedDict[str, dict[str, SentReading]] = OrderedDict()
        self._count = self._line_count = 0
        self._unsaved: list[SentReading] = []
        self._applied_deletions: Mapping[str, int] = {}
        self._has_failed = self._has_evicted = False
        if path is not None:
            self._load(path)

    def _load(self, path: Path) -> None:
        try:
            lines = path.read_bytes().splitlines()
        except FileNotFoundError:
            return
        except OSError as error:
            self._report_failure("read", error)
            return

        self._line_count = len(lines)
        for line in lines:
            try:
                self._add(msgspec.json.decode(line, type=prepare_type(SentReading)))
            except DECODE_ERRORS as error:
                self._report_failure("read", error)

    def note_values(self, values: Iterable[tuple[str, str, float | None, int, int]]) -> None:
        """Note each (device, name, number, time_us, received_us). The number of a text is None."""
        by_device = self._by_device
        with self._lock:
            for device, name, number, time_us, received_us in values:
                try:
                    reading = by_device[device][name]
                except KeyError:
                    reading = SentReading(device, name, received_us, received_us, time_us, number)
                    self._add(reading)
                    self._unsaved.append(reading)
                else:
                    reading.received_us = received_us
                    reading.time_us = time_us
                    reading.number = number
                    by_device.move_to_end(device)

    def _add(self, reading: SentReading) -> None:
        readings = self._by_device.setdefault(reading.device, {})
        self._count += reading.name not in readings
        readings[reading.name] = reading
        if self._count <= READINGS_MAX:
            return

        _, evicted = self._by_device.popitem(last=False)
        self._count -= len(evicted)
        if not self._has_evicted:
            self._has_evicted = True
            self._alert(
                f"`ends_offline` matches more than {READINGS_MAX:,} readings of all devices, so some will not end; "
                "name fewer readings, or check the names of the devices"
            )

    def list_readings(self, device: str) -> list[SentReading]:
        with self._lock:
            return [*self._by_device.get(device, {}).values()]

    def forget_deleted(self, deleted_us: Mapping[str, int]) -> None:
        """Forget the devices that match a pattern, unless they have sent a value since its time."""
        with self._lock:
            count_before = self._count
            for pattern, until_us in deleted_us.items() - self._applied_deletions.items():
                for device in [*filter(make_matcher((pattern,)), self._by_device)]:
                    if all(reading.received_us <= until_us for reading in self._by_device[device].values()):
                        self._count -= len(self._by_device.pop(device))
            self._applied_deletions = deleted_us
            if self._count < count_before:
                self._write(replaces_file=True)

    def save(self) -> None:
        """Write the readings that are new."""
        if self._unsaved:
            with self._lock:
                self._write(replaces_file=self._has_failed or self._line_count > 2 * READINGS_MAX)

    def save_all(self) -> None:
        """Write all readings with their latest times, as before a shutdown."""
        with self._lock:
            if self._count or self._line_count:
                self._write(replaces_file=True)

    def _write(self, *, replaces_file: bool) -> None:
        readings, self._unsaved = self._unsaved, []
        if self._path is None:
            return
        if replaces_file:
            readings = [reading for by_name in self._by_device.values() for reading in by_name.values()]
            self._line_count = 0

        try:
            with open_replacement(self._path, Sync.FILE) if replaces_file else self._path.open("ab") as file:
                file.write(msgspec.json.Encoder().encode_lines(readings))
        except OSError as error:
            self._report_failure("written", error)
        else:
            self._line_count += len(readings)
            self._has_failed = False

    def _report_failure(self, action: str, error: Exception) -> None:
        if not self._has_failed:
            self._has_failed = True
            self._alert(
                f"{self._path} cannot be {action} ({error}); `ends_offline` may not end a value that was sent before "
                "a restart"
            )
