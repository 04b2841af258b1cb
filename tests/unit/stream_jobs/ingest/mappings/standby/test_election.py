"""Test which mapping service is elected as the owner of each mapping."""

import pytest

from stream_jobs.failover import LinkReport
from stream_jobs.ingest.mappings.standby.election import Claim, Offer, elect_owners

PLANT = Claim("plant", links=("plant broker",))
HOUSE = Claim("house", links=("house broker",))
CUT = LinkReport(broken=("plant broker",))


def elect(*offers: Offer) -> dict[str, dict[str, str]]:
    return elect_owners({offer.service: offer for offer in offers}).owners


def test_newcomer_gets_only_the_mappings_that_nobody_else_has() -> None:
    owners = elect(Offer("a", (PLANT, HOUSE)), Offer("b", (PLANT,), ("plant",), 1))
    assert owners == {"a": {"plant": "b", "house": "a"}, "b": {"plant": "b"}}


def test_owner_that_returns_from_a_cut_does_not_take_its_mapping_back() -> None:
    owners = elect(Offer("a", (PLANT,), ("plant",), 3), Offer("b", (PLANT,), ("plant",), 4))
    assert owners["a"] == {"plant": "b"}


@pytest.mark.parametrize(
    ("report", "owner"), [(LinkReport(), "b"), (CUT, "a"), (LinkReport(doubtful=("plant broker",)), "a")]
)
def test_owner_yields_the_mappings_of_a_lost_broker_only_to_a_partner_that_reaches_it(
    report: LinkReport, owner: str
) -> None:
    owners = elect(Offer("a", (PLANT, HOUSE), ("plant", "house"), 1, CUT), Offer("b", (PLANT, HOUSE), report=report))
    assert owners["a"] == owners["b"] == {"plant": owner, "house": "a"}


def test_mapping_that_one_service_has_renamed_keeps_one_owner() -> None:
    owners = elect(Offer("a", (Claim("works", ("plant",)),)), Offer("b", (PLANT,), ("plant",), 1))
    assert owners == {"a": {"works": "b"}, "b": {"plant": "b"}}


def test_http_mappings_gather_at_the_service_that_owns_most() -> None:
    hooks = tuple(Claim(name, is_http=True) for name in "xyz")
    owners = elect(Offer("a", hooks, ("x",), 2), Offer("b", hooks, ("y", "z"), 2))
    assert owners["a"] == owners["b"] == dict.fromkeys("xyz", "b")


@pytest.mark.parametrize(("brokers", "owner"), [(("south",), "a"), (("south", "north"), "b")])
def test_mappings_of_one_name_compete_only_if_they_share_a_broker(brokers: tuple[str, ...], owner: str) -> None:
    running = Offer("b", (Claim("plant", brokers=("north",)),), ("plant",), 1)
    owners = elect(Offer("a", (Claim("plant", brokers=brokers),)), running)
    assert owners == {"a": {"plant": owner}, "b": {"plant": "b"}}
