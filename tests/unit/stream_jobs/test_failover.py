"""The rule by which a member gives its share to a partner."""

import itertools

import pytest

from stream_jobs.failover import (
    BROKEN_AFTER_S,
    HEALED_AFTER_S,
    LinkReport,
    LinkWatchdog,
    decode_report,
    select_able_members,
)


@pytest.mark.parametrize(
    ("report", "partner", "yields"),
    [
        (LinkReport(("a",)), LinkReport(), True),
        (LinkReport(("a", "b")), LinkReport(("b",)), True),
        (LinkReport(("a",)), LinkReport(("a",)), False),
        (LinkReport(("a",)), LinkReport(("b",)), False),
        (LinkReport(("a",)), LinkReport(doubtful=("a",)), False),
        (LinkReport(("a",)), None, False),
        (LinkReport(doubtful=("a",)), LinkReport(), False),
        (None, LinkReport(), False),
    ],
)
def test_member_yields_only_to_a_partner_that_reports_the_link_as_working(
    report: LinkReport | None, partner: LinkReport | None, yields: bool
) -> None:
    able = select_able_members({"member": report, "partner": partner})
    assert able == ({"partner"} if yields else {"member", "partner"})


def test_some_member_stays_whatever_is_reported() -> None:
    links = [(), ("a",), ("b",), ("a", "b")]
    reports = [None, *itertools.starmap(LinkReport, itertools.product(links, links))]
    for group in itertools.combinations_with_replacement(reports, 3):
        assert select_able_members(dict(zip("xyz", group, strict=True)))


def test_metadata_of_an_earlier_release_has_no_report() -> None:
    assert decode_report(b"") is None
    assert decode_report(LinkReport(("a",)).encode()) == LinkReport(("a",))


def test_watchdog_rejoins_for_a_lasting_failure_and_a_lasting_recovery() -> None:
    now_s = 0.0
    failures = {"a": BROKEN_AFTER_S - 1}
    watchdog = LinkWatchdog(lambda: failures, lambda: now_s)
    assert not watchdog.needs_rejoin()

    failures = {"a": BROKEN_AFTER_S}
    assert watchdog.needs_rejoin()
    assert watchdog.announce() == LinkReport(("a",))

    for flapping in ({}, {"a": 0.0}, {}):
        failures = flapping
        now_s += HEALED_AFTER_S - 1
        assert not watchdog.needs_rejoin()

    now_s += 1
    assert watchdog.needs_rejoin()
    assert watchdog.announce() == LinkReport()


def test_watchdog_reports_the_end_of_a_doubt_only_if_it_is_awaited() -> None:
    failures = {"a": 0.0}
    watchdog = LinkWatchdog(lambda: failures)
    assert watchdog.announce() == LinkReport(doubtful=("a",))
    assert not watchdog.needs_rejoin()

    failures.clear()
    assert watchdog.needs_rejoin()
    assert not watchdog.needs_rejoin(is_awaited=False)
