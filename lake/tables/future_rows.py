"""Recognize timestamps from the future, so that they hide no later reading.

A row is *ahead* if its `ts` is over a minute after its `received_at`. A row without `received_at` never is. This does
not depend on the current time, so a snapshot always gives the same answer.
"""

AHEAD_US = 60_000_000
# Adding an interval to a time with a zone would use the calendar, which is much slower.
IS_AHEAD_SQL = f"coalesce(epoch_us(ts) > epoch_us(received_at) + {AHEAD_US}, ts > received_at, false)"
SEEN_AT_SQL = f"if({IS_AHEAD_SQL}, received_at, ts)"
"""A row's timestamp, or its arrival if it is ahead."""
