"""Convert a file's local times to UTC.

When daylight saving time ends, an hour occurs twice, and `RepeatedHour` tells the two apart. When it starts, an hour is
skipped, and timestamps in that hour are invalid (see `LocalTimes.gap_us`).
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, timedelta, timezone, tzinfo

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.system.repeated_hour import RepeatedHour, SeriesOrder
from edgewater.system.zone_offsets import HOUR_US, MINUTE_US, ZoneOffsets, format_local_time
from edgewater.text.date_formats import DAY_US, parse_utc_offset


def parse_timezone(name: str) -> tzinfo:
    """Return the zone for an IANA name or an offset such as +01:00. Raise SettingsError if it is unknown."""
    from edgewater.system.zone_rules import load_zone

    if not name or name.upper() == "UTC":
        return UTC
    if name[0] in "+-":
        try:
            return timezone(timedelta(microseconds=parse_utc_offset(name)))
        except ValueError as error:
            raise SettingsError(f"timezone {quote_value(name)}: {error}; write it as +01:00 or Europe/Berlin") from None
    try:
        return load_zone(name)
    except RejectError as error:
        raise SettingsError(str(error)) from None


class LocalTimes:
    """Converts the local times of one file, in row order."""

    def __init__(self, zone_name: str, order: SeriesOrder) -> None:
        self.offsets = ZoneOffsets(parse_timezone(zone_name))
        self.repeated_hour = RepeatedHour(self.offsets, order)
        self.gap_us = -1
        """How far the timestamps reach into an hour that daylight saving time skipped, or -1 if none does."""
        self.gap_text = ""
        self.winter_offset_hours = 0

    def to_utc(self, local: Sequence[int | None], keys: Sequence[str] | None) -> Sequence[int | None]:
        """Return the times in UTC, with None for those that do not exist. `keys` has the series of each row."""
        if self.offsets.is_fixed:
            fixed_us = self.offsets.compute(0, fold=0)
            if fixed_us == 0:
                return local
            return [None if us is None else us - fixed_us for us in local]

        timestamps: list[int | None] = []
        offsets_by_day = self.offsets.by_day
        for row, us in enumerate(local):
            if us is None:
                timestamps.append(None)
            elif (offset_us := offsets_by_day[us // DAY_US]) is not None:
                timestamps.append(us - offset_us)
            else:
                timestamps.append(self._to_utc_on_dst_day(us, keys[row] if keys else ""))
        if self.repeated_hour.states:
            self._forget_finished_series(local, keys)
        return timestamps

    def _forget_finished_series(self, local: Sequence[int | None], keys: Sequence[str] | None) -> None:
        """Drop the state of each series that has left the daylight saving day."""
        last_times = dict(zip(keys or [""] * len(local), local, strict=True))
        for key, us in last_times.items():
            if us is not None and self.offsets.by_day[us // DAY_US] is not None:
                self.repeated_hour.states.pop(key, None)

    def _to_utc_on_dst_day(self, us: int, key: str) -> int | None:
        offset_before, offset_after = self.offsets.find_both(us)
        if offset_before < offset_after:
            self._note_gap(us, offset_before)
            return None
        return us - (offset_after if self.repeated_hour.resolve_fold(key, us) else offset_before)

    def _note_gap(self, us: int, winter_offset_us: int) -> None:
        # Walk back to the start of the skipped hour.
        gap_start_us = us
        while self.offsets.is_skipped(gap_start_us - MINUTE_US):
            gap_start_us -= MINUTE_US
        if us - gap_start_us > self.gap_us:
            self.gap_us = us - gap_start_us
            self.gap_text = format_local_time(us)
            self.winter_offset_hours = winter_offset_us // HOUR_US
