"""Test which bridges get shards, given the state of their loops and brokers."""

import msgspec
import pytest

from edgewater.limits import SHARDS
from edgewater.system.clock import ManualClock
from stream_jobs.failover import BROKEN_AFTER_S, HEALED_AFTER_S, LinkReport
from stream_jobs.ingest.bridge.assignors import Announcement, assign_whole_partitions
from stream_jobs.ingest.bridge.links import BridgeLinks
from stream_jobs.shard_sets import decode_assignment

BROKERS = ("broker a", "broker b")


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(0)


@pytest.fixture
def links(clock: ManualClock) -> BridgeLinks:
    links = BridgeLinks(clock.monotonic_s)
    links.tick(BROKERS, {})
    return links


def count_shards(own: LinkReport, partner: LinkReport) -> int:
    reports = {"own": own, "partner": partner}
    members = {name: msgspec.json.encode(Announcement(links=report)) for name, report in reports.items()}
    return len(decode_assignment(assign_whole_partitions(members)["own"]))


@pytest.mark.parametrize("lost_brokers", [(), BROKERS[:1]])
def test_hung_bridge_yields_also_to_a_partner_that_has_lost_a_broker(clock, links, lost_brokers) -> None:
    clock.advance(BROKEN_AFTER_S - 1)
    assert not links.watchdog.needs_rejoin()
    clock.advance(1)
    assert links.watchdog.needs_rejoin()
    assert count_shards(links.announce(), LinkReport(broken=lost_brokers)) == 0
    assert not links.watchdog.needs_rejoin()


def test_bridge_gets_shards_again_once_its_loop_has_run_for_a_while(clock, links) -> None:
    clock.advance(BROKEN_AFTER_S)
    links.announce()
    for _ in range(int(HEALED_AFTER_S)):
        links.tick(BROKERS, {})
        assert not links.watchdog.needs_rejoin()
        clock.advance(1)
    assert links.watchdog.needs_rejoin()
    assert count_shards(links.announce(), LinkReport()) == SHARDS // 2


def test_idle_loop_raises_no_doubt(clock, links) -> None:
    clock.advance(2.5)
    assert links.announce() == LinkReport()
