"""Compute when a device is overdue, given the outages in which it could not be heard. All times are steady times.

An outage pauses the timeout, so that nightly restarts cannot switch off a rule that allows more than a day of silence.
A pause alone would blame a daily sensor whose one message fell into the outage. So the timeout begins again after an
outage that may have swallowed the device's next message. That delays an alarm by at most one more timeout.
"""

from collections.abc import Iterable
from typing import NamedTuple

from stream_jobs.presence.tracked_device import compute_reconnect_s

_UNSAVED_S = 600.0
"""After a power cut, a device may have been seen this much later than the saved list of devices says."""


class Outage(NamedTuple):
    """A period in which a device could not be heard. An unknown start, or an end that is yet to come, is infinite."""

    start_s: float
    end_s: float


def compute_deadline_s(seen_s: float, timeout_s: float, normal_gap_s: float, outages: Iterable[Outage]) -> float:
    """Return the time at which a device that was last seen at `seen_s`, before the `outages` ended, is overdue.

    `normal_gap_s` is the longest time between two messages of the healthy device, which is infinite if unknown.
    """
    reconnect_s = compute_reconnect_s(timeout_s)
    expected_until_s = seen_s + min(timeout_s, normal_gap_s + _UNSAVED_S)
    deadline_s = seen_s + timeout_s

    for index, (start_s, end_s) in enumerate(_merge(outages, reconnect_s)):
        # An alarm that was due before the first outage is open already, unless `seen_s` is outdated.
        if start_s <= expected_until_s or (index == 0 and start_s > deadline_s):
            deadline_s = end_s + timeout_s
        else:
            deadline_s = end_s + max(deadline_s - start_s, reconnect_s)
    return deadline_s


def _merge(outages: Iterable[Outage], gap_s: float) -> list[Outage]:
    """Sort the outages, and join those between which a device had no time to reconnect."""
    merged: list[Outage] = []
    for outage in sorted(outages):
        if merged and outage.start_s <= merged[-1].end_s + gap_s:
            merged[-1] = Outage(merged[-1].start_s, max(merged[-1].end_s, outage.end_s))
        else:
            merged.append(outage)
    return merged
