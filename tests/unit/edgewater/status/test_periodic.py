"""A periodic check survives its errors, and does not hide a bug."""

import logging

from edgewater.status.periodic import PeriodicCheck
from edgewater.status.thread_failures import ThreadWatch
from tests.support.wait import until


class Division(PeriodicCheck):
    divisor = 0

    def _check_once(self) -> None:
        self.result = 1 / self.divisor


def test_bug_in_a_check_is_an_alert_until_a_check_succeeds() -> None:
    watch = ThreadWatch("worker")
    with Division("divide", 0.01, logging.getLogger(__name__)) as check:
        until(watch.list_notices)
        assert watch.list_notices()[0]["text"].startswith("thread 'divide' of worker fails (ZeroDivisionError")

        check.divisor = 1
        until(lambda: not watch.list_notices())
