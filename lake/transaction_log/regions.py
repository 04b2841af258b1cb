"""Regions: sets of rows described by time ranges and devices.

A region says which rows of a table have changed, or must be recomputed. It is kept small by merging spans, which may
add rows to it but never removes any.

Times are microseconds since 1970. A row without a time counts as later than all others.

Limits: a region has at most `SPANS_MAX` spans. A span names at most `DEVICES_MAX` devices, or else covers all.
"""

from collections.abc import Iterable
from itertools import pairwise

import msgspec

from edgewater.limits import TIME_US_MAX, TIME_US_MIN

BEFORE_ALL = TIME_US_MIN
"""A span that starts here has no lower bound."""
AFTER_ALL = TIME_US_MAX
"""A span that ends here has no upper bound."""
SPANS_MAX = 16
DEVICES_MAX = 32

_SHORT_US = 600_000_000
"""Spans that fit into this time together are merged, because each span costs a scan."""
_ALL_DEVICES_WEIGHT = 2 * DEVICES_MAX


class Span(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The rows of `devices` (sorted; None means all) from `start` up to, but not including, `end`."""

    start: int
    end: int
    devices: tuple[str, ...] | None = None

    def widen(self, low: int, high: int) -> Span:
        """Return the span with `low` added to its start and `high` to its end. An open end stays open."""
        start = BEFORE_ALL if self.start <= BEFORE_ALL else self.start + low
        end = AFTER_ALL if self.end >= AFTER_ALL else self.end + high
        return Span(start, end, self.devices).clamp()

    def clamp(self) -> Span:
        """Return the span with its bounds moved into the supported years. It keeps all its rows."""
        start = min(max(self.start, BEFORE_ALL), AFTER_ALL - 1)
        end = max(min(self.end, AFTER_ALL), BEFORE_ALL + 1)
        return Span(start, end, self.devices)


Region = tuple[Span, ...]
"""Spans in the order of time, which do not overlap. Build one with `merge_spans()`."""

EVERYTHING: Region = (Span(BEFORE_ALL, AFTER_ALL),)


def merge_spans(spans: Iterable[Span], limit: int = SPANS_MAX) -> Region:
    """Return a region of at most `limit` spans that contains all of `spans`."""
    merged: list[Span] = []
    for span in _split_overlaps(spans):
        if merged and _is_cheap_to_join(merged[-1], span):
            merged[-1] = _join(merged[-1], span)
        else:
            merged.append(span)

    while len(merged) > limit:
        # Join up to half of the neighbors in each pass, so that thousands of spans take few passes.
        costs = [_area(_join(left, right)) - _area(left) - _area(right) for left, right in pairwise(merged)]
        count = min(len(merged) - limit, (len(costs) + 1) // 2)
        cheapest = sorted(range(len(costs)), key=costs.__getitem__)[:count]

        # Start at the end, so that a join does not move the spans that are still to be joined.
        for index in sorted(cheapest, reverse=True):
            merged[index : index + 2] = [_join(merged[index], merged[index + 1])]
    return tuple(merged)


def clip_region(region: Region, start: int = BEFORE_ALL, end: int = AFTER_ALL) -> Region:
    """Return exactly the part of `region` from `start` up to `end`."""
    clipped = []
    for span in region:
        clipped_start = max(span.start, start)
        clipped_end = min(span.end, end)
        if clipped_start < clipped_end:
            clipped.append(Span(clipped_start, clipped_end, span.devices))
    return tuple(clipped)


def intersect_regions(first: Region, second: Region) -> Region:
    """Return exactly the rows that are in both regions."""
    spans = []
    for outer in first:
        for span in clip_region(second, outer.start, outer.end):
            if outer.devices is None:
                spans.append(span)
            elif devices := tuple(name for name in outer.devices if span.devices is None or name in span.devices):
                spans.append(Span(span.start, span.end, devices))
    return tuple(spans)


def _split_overlaps(spans: Iterable[Span]) -> list[Span]:
    """Cut the spans at each other's bounds, and return the pieces in the order of time."""
    waiting = [span for span in spans if span.start < span.end]
    waiting.sort(key=lambda span: -span.start)  # The earliest span comes last, where `pop()` takes it.
    bounds = sorted({bound for span in waiting for bound in (span.start, span.end)})

    pieces = []
    open_until: dict[tuple[str, ...] | None, int] = {}
    for start, end in pairwise(bounds):
        while waiting and waiting[-1].start == start:
            span = waiting.pop()
            open_until[span.devices] = max(span.end, open_until.get(span.devices, span.end))
        open_until = {devices: until for devices, until in open_until.items() if until > start}
        if open_until:
            pieces.append(Span(start, end, _unite_devices(open_until)))
    return pieces


def _unite_devices(groups: Iterable[tuple[str, ...] | None]) -> tuple[str, ...] | None:
    names: set[str] = set()
    for devices in groups:
        if devices is None:
            return None
        names.update(devices)
    return tuple(sorted(names)) if len(names) <= DEVICES_MAX else None


def _join(left: Span, right: Span) -> Span:
    return Span(left.start, right.end, _unite_devices((left.devices, right.devices)))


def _area(span: Span) -> int:
    return (span.end - span.start) * (_ALL_DEVICES_WEIGHT if span.devices is None else len(span.devices))


def _is_cheap_to_join(left: Span, right: Span) -> bool:
    if right.end - left.start <= _SHORT_US or (left.end == right.start and left.devices == right.devices):
        return True
    # Beside a span without a bound, every gap would look small.
    is_bounded = left.start > BEFORE_ALL and right.end < AFTER_ALL
    return is_bounded and 2 * _area(_join(left, right)) <= 3 * (_area(left) + _area(right))
