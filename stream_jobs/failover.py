"""Decide which members of a consumer group get work: one that cannot work gives its share to a partner that can.

A link is something that a member needs for its work, such as a broker, the lake or its own main loop. Each member
reports its links when it joins, and joins again when the report changes. That happens in the group's thread, so a
blocked loop cannot prevent it. The group's leader divides the work among `select_able_members`. No I/O.

Guarantees: a member yields only to a partner that reports a missing link as working, and lacks no other. So if all are
cut off, all stay. A member that reports nothing keeps its share, and nobody yields to it.

Limits: a link is broken once it has failed for BROKEN_AFTER_S, and until it has worked for HEALED_AFTER_S.
"""

import logging
import threading
import time
from collections.abc import Callable, Mapping

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

_log = logging.getLogger("edgewater.failover")

BROKEN_AFTER_S = 15.0
HEALED_AFTER_S = 10.0


class LinkReport(msgspec.Struct, frozen=True):
    """The links of a member that do not work. A `doubtful` one is untried, or has not failed for long."""

    broken: tuple[str, ...] = ()
    doubtful: tuple[str, ...] = ()

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def decode_report(data: bytes) -> LinkReport | None:
    """Return the report in a member's metadata, or None if there is none."""
    try:
        return msgspec.json.decode(data, type=prepare_type(LinkReport))
    except DECODE_ERRORS:
        return None


def select_able_members(reports: Mapping[str, LinkReport | None]) -> set[str]:
    """Return the members that do not yield to a partner. Of one or more members, at least one is returned."""
    missing_links = [{*report.broken, *report.doubtful} for report in reports.values() if report is not None]

    able = set()
    for name, report in reports.items():
        if report is None or not any(missing < set(report.broken) for missing in missing_links):
            able.add(name)
    return able


class LinkWatchdog:
    """Turns the state of one member's links into its reports. Any thread may call the methods.

    `measure_failures` returns the links that are not known to work, each with the seconds for which it has failed. It
    must not block.
    """

    def __init__(
        self, measure_failures: Callable[[], Mapping[str, float]], monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._measure_failures = measure_failures
        self._monotonic_s = monotonic_s
        self._lock = threading.Lock()
        self._last_failed_s: dict[str, float] = {}
        """When each broken link was last seen to fail."""
        self._announced = LinkReport()

    def check(self) -> LinkReport:
        """Return the current report."""
        with self._lock:
            now_s = self._monotonic_s()
            failures = self._measure_failures()
            for link, failed_for_s in failures.items():
                if link in self._last_failed_s:
                    self._last_failed_s[link] = now_s
                elif failed_for_s >= BROKEN_AFTER_S:
                    _log.info("%s does not answer; if a partner can work, it takes over", link)
                    self._last_failed_s[link] = now_s

            for link, failed_s in list(self._last_failed_s.items()):
                if now_s - failed_s >= HEALED_AFTER_S:
                    _log.info("%s answers again", link)
                    del self._last_failed_s[link]

            broken = self._last_failed_s.keys()
            return LinkReport(tuple(sorted(broken)), tuple(sorted(failures.keys() - broken)))

    def announce(self) -> LinkReport:
        """Return the report with which the member joins now."""
        self._announced = self.check()
        return self._announced

    def needs_rejoin(self, *, is_awaited: bool = True) -> bool:
        """Return True if the group must get a new report. Call this about once a second.

        The end of a doubt matters only if it `is_awaited`, which means that a partner may be waiting to yield.
        """
        report = self.check()
        if report.broken != self._announced.broken:
            return True
        return is_awaited and not set(self._announced.doubtful).issubset(report.doubtful)
