"""Recognize what a client sends again after a request that did not succeed. No I/O.

The rows of a failed attempt may still reach the log. Telegraf builds each retry anew, with newer points added, so
requests are compared line by line. A line with a timestamp is recognized in any later request. A line without one, and
a webhook's message, could be a new measurement, so they are recognized only in an identical request.

A client that has received 400 knows the result, so what it sends next is new unless it has a time of its own.
The memory outlasts edits of the mapping, or a rejected line would be stored both by its retry and by its replay.

Guarantees: at least once. Rows are written twice only if the process exits before the answer, if the answer is lost on
its way, or if the retry is not recognized or comes after the attempt was forgotten.

Limits: a mapping remembers its last LINES_MAX lines of at most WRITES_MAX writes, for REMEMBERED_S. Lines are compared
by 64-bit hashes, so with a full memory one line in 10^14 is mistaken for a retry.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from itertools import repeat

from edgewater.system.clock import Clock
from stream_jobs.mappings.definition.rules import Mapping

from .writes import Write

__all__ = ["NumberedLine", "RetryMemory"]

REMEMBERED_S = 3600.0
LINES_MAX = 250_000
"""This many take about 25 MB."""
WRITES_MAX = 10_000
_TIMESTAMP = re.compile(rb"-?\d+")

NumberedLine = tuple[int, bytes]


class RetryMemory:
    """The writes of one mapping that have had no success yet. They must be decoded one after the other."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._attempts: dict[tuple[str, str], dict[int, Write]] = {}
        """For each topic and precision, the latest write that had a line or a body, by its hash."""
        self._remembered_at_s: OrderedDict[Write, float] = OrderedDict()
        self._line_count = 0

    def recognize(self, write: Write, mapping: Mapping) -> None:
        """Set `is_duplicate` if an earlier attempt has all of the write's rows and dead letters. Call this first."""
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

    def split_repeated(self, write: Write, lines: list[NumberedLine]) -> tuple[list[NumberedLine], list[NumberedLine]]:
        """Return the new lines and the repeated ones. The write then waits for the attempts that have the latter."""
        if write.is_duplicate:
            return [], lines

        keys = [hash(line) for _, line in lines]
        write.keys.fromlist(keys[: LINES_MAX - len(write.keys)])
        attempts = self._attempts.get((write.topic, write.precision), {})
        # An identical request also has the lines that were not remembered, for their number or the mapping's format.
        identical = attempts.get(write.digest)
        if not attempts or (identical is None and attempts.keys().isdisjoint(keys)):
            return lines, []

        new_lines = []
        repeated_lines = []
        for key, (number, line) in zip(keys, lines, strict=True):
            attempt = attempts.get(key, identical)
            if attempt is None or attempt.has_succeeded or not _has_timestamp(line):
                new_lines.append((number, line))
            else:
                repeated_lines.append((number, line))
                _await_attempt(write, attempt)
        return new_lines, repeated_lines

    def remember(self, write: Write) -> None:
        """Remember a write that is completely decoded."""
        self._attempts.setdefault((write.topic, write.precision), {}).update(zip(write.keys, repeat(write)))
        self._remembered_at_s[write] = self._clock.monotonic_s()
        self._line_count += len(write.keys)
        self.forget_oldest()

    def forget(self, write: Write) -> None:
        """Forget the write's lines, except for those that a later write has too."""
        if self._remembered_at_s.pop(write, None) is None:
            return
        self._line_count -= len(write.keys)

        scope = (write.topic, write.precision)
        attempts = self._attempts.get(scope, {})
        for key in write.keys:
            if attempts.get(key) is write:
                del attempts[key]
        if not attempts:
            self._attempts.pop(scope, None)

    def forget_oldest(self) -> None:
        """Forget the writes that are beyond a limit."""
        cutoff_s = self._clock.monotonic_s() - REMEMBERED_S
        while self._remembered_at_s:
            oldest, remembered_at_s = next(iter(self._remembered_at_s.items()))
            is_full = self._line_count > LINES_MAX or len(self._remembered_at_s) > WRITES_MAX
            if not is_full and remembered_at_s > cutoff_s:
                return
            self.forget(oldest)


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
