"""Recognize what a client sends again. No I/O.

The rows of a failed attempt may still reach the log. Telegraf builds each retry anew, with newer points added, so
requests are compared line by line. A line with a timestamp is recognized in any later request. A line without one, and
a webhook's message, could be a new measurement, so they are recognized only in an identical request.

A client that has received 400 knows the result, so what it sends next is new unless it has a time of its own.
The memory of attempts outlasts edits of the mapping, or a rejected line would be stored both by its retry and by its
replay.

Apart from such retries, a line with a timestamp is skipped only if it equals its point's last write (see
`last_writes.py`). An edit of the mapping forgets the points, because the same lines may then give other rows.

Guarantees: at least once. Rows are written twice only if the process exits before the answer, if the answer to anything
but lines with timestamps is lost, or if the retry is not recognized or comes after the attempt was forgotten.

Limits: a mapping remembers its last LINES_MAX lines of at most WRITES_MAX attempts, for REMEMBERED_S. Lines are
compared by 64-bit hashes, so with a full memory one line in 10^14 is mistaken for a retry.
"""

import re
from collections import OrderedDict
from itertools import repeat
from typing import NamedTuple

from edgewater.system.clock import Clock
from stream_jobs.ingest.mappings.definition.rules import Mapping

from .last_writes import LINES_MAX, LastWrites, NumberedLine
from .writes import Write

REMEMBERED_S = 3600.0
WRITES_MAX = 10_000
_TIMESTAMP = re.compile(rb"-?\d+")


class SortedLines(NamedTuple):
    new: list[NumberedLine]
    repeated: list[NumberedLine]
    overwritten: dict[int, list[bytes]]
    """For the new lines that change a point, by their numbers, the lines that last wrote their fields."""


class RetryMemory:
    """What one mapping has received lately. Its writes must be decoded one after the other."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._attempts: dict[tuple[str, str], dict[int, Write]] = {}
        """For each topic and precision, the latest write that had a line or a body, by its hash."""
        self._remembered_at_s: OrderedDict[Write, float] = OrderedDict()
        self._line_count = 0
        self._unindexed: Write | None = None
        """The latest write. It enters `_attempts` only if the next one begins before it has succeeded."""
        self._last_writes = LastWrites()
        self._version: Mapping | None = None

    def recognize(self, write: Write, mapping: Mapping) -> None:
        """Set `is_duplicate` if an earlier attempt has all of the write's rows and dead letters. Call this first."""
        if mapping is not self._version:
            self._version = mapping
            self.forget_points()

        if (latest := self._unindexed) is not None:
            self._attempts.setdefault((latest.topic, latest.precision), {}).update(zip(latest.keys, repeat(latest)))
            self._unindexed = None

        write.keys.append(write.digest)
        attempt = self._attempts.get((write.topic, write.precision), {}).get(write.digest)
        if attempt is None or attempt.has_succeeded:
            return

        write.is_retry = write.is_from_telegraf
        if attempt.answer.status and not _is_duplicate_after_rejection(write, mapping):
            return

        write.is_duplicate = True
        write.repeats_rejection = attempt.repeats_rejection or attempt.rejected > 0
        write.answer = attempt.answer
        _await_attempt(write, attempt)

    def split_repeated(self, write: Write, lines: list[NumberedLine]) -> SortedLines:
        """Return the new lines and the repeated ones. The write then waits for the attempts that have the latter."""
        if write.is_duplicate:
            return SortedLines([], lines, {})

        attempts = self._find_attempts(write, lines)
        # The retry of an unanswered request, or of a whole rejected one, writes nothing anew, even if another request
        # has changed the point since.
        retried = {
            number
            for number, attempt in attempts.items()
            if not attempt.answer.status or attempt.digest == write.digest
        }
        written = [line for line in lines if line[0] not in retried] if retried else lines
        points = self._last_writes.record((write.topic, write.precision), written, self._clock.monotonic_s())

        repeated = points.unchanged | (attempts.keys() - points.changed.keys())
        if not repeated:
            return SortedLines(lines, [], points.changed)

        write.is_retry = True
        for attempt in set(attempts.values()):
            _await_attempt(write, attempt)
        new_lines = [line for line in lines if line[0] not in repeated]
        return SortedLines(new_lines, [line for line in lines if line[0] in repeated], points.changed)

    def _find_attempts(self, write: Write, lines: list[NumberedLine]) -> dict[int, Write]:
        """Return the attempts without success that had these lines with timestamps, by the line's number."""
        keys = [hash(line) for _, line in lines]
        write.keys.fromlist(keys[: LINES_MAX - len(write.keys)])
        attempts = self._attempts.get((write.topic, write.precision), {})
        # An identical request also has the lines that were not remembered, for their number or the mapping's format.
        identical = attempts.get(write.digest)
        if not attempts or (identical is None and attempts.keys().isdisjoint(keys)):
            return {}

        attempts_by_number = {}
        for key, (number, line) in zip(keys, lines, strict=True):
            attempt = attempts.get(key, identical)
            if attempt is not None and not attempt.has_succeeded and _has_timestamp(line):
                attempts_by_number[number] = attempt
        return attempts_by_number

    def remember(self, write: Write) -> None:
        """Remember a write that is completely decoded."""
        self._unindexed = write
        self._remembered_at_s[write] = self._clock.monotonic_s()
        self._line_count += len(write.keys)
        self.forget_oldest()

    def forget(self, write: Write) -> None:
        """Forget the write's lines, except for those that a later write has too."""
        if self._remembered_at_s.pop(write, None) is None:
            return
        self._line_count -= len(write.keys)
        if write is self._unindexed:
            self._unindexed = None
            return

        scope = (write.topic, write.precision)
        attempts = self._attempts.get(scope, {})
        for key in write.keys:
            if attempts.get(key) is write:
                del attempts[key]
        if not attempts:
            self._attempts.pop(scope, None)

    def forget_oldest(self) -> None:
        """Forget the writes and the points that are beyond a limit."""
        self._last_writes.forget_oldest(self._clock.monotonic_s())
        cutoff_s = self._clock.monotonic_s() - REMEMBERED_S
        while self._remembered_at_s:
            oldest, remembered_at_s = next(iter(self._remembered_at_s.items()))
            is_full = self._line_count > LINES_MAX or len(self._remembered_at_s) > WRITES_MAX
            if not is_full and remembered_at_s > cutoff_s:
                return
            self.forget(oldest)

    def get_points(self, mapping: Mapping) -> LastWrites:
        return self._last_writes if mapping is self._version else LastWrites()

    def restore_points(self, mapping: Mapping, points: LastWrites) -> None:
        """Continue with the points of the previous process, unless this one has decoded a write already."""
        if self._version is None:
            self._version = mapping
            self._last_writes = points

    def forget_points(self) -> None:
        self._last_writes = LastWrites()


def _is_duplicate_after_rejection(write: Write, mapping: Mapping) -> bool:
    """Return True if the write is the same message as an identical one whose client has received 400."""
    if mapping.format == "influx":
        return False  # Its lines are compared one by one.
    rule = mapping.rule_for(write.topic)
    return write.is_from_telegraf or (rule is not None and bool(rule.time))


def _has_timestamp(line: bytes) -> bool:
    return _TIMESTAMP.fullmatch(line.rpartition(b" ")[2]) is not None


def _await_attempt(write: Write, attempt: Write) -> None:
    write.is_retry = True
    if not attempt.is_durable:
        write.awaited.add(attempt)
