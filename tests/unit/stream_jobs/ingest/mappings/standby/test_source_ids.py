"""Test which mappings of one name count as reading the same source."""

from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.standby.conflicts import describe_namesakes
from stream_jobs.ingest.mappings.standby.election import Claim, Offer
from stream_jobs.ingest.mappings.standby.source_ids import compute_source_ids

HOOK = 'http_token = "env:TOKEN"\n'
EDITED_HOOK = HOOK + "scale = { level = 2 }\n"
LOG_TOPIC = 'kafka = "plant"\n'
OWN_KAFKA = LOG_TOPIC + 'bootstrap_servers = "localhost:9092"\n'


def make_claim(keys: str = "", *, at: str = "", tokens: str = "", site: str = "", machine: str = "a") -> Claim:
    (mapping,) = parse_mappings(Path("site.toml"), f'[[mappings]]\nname = "plant"\npreset = "number"\n{keys}')
    brokers = tuple(at.split())
    source_ids = compute_source_ids(mapping, brokers=brokers, tokens=tokens.split(), site=site, network_id=machine)
    return Claim("plant", is_http=bool(tokens), brokers=brokers, source_ids=source_ids)


@pytest.mark.parametrize("keys", ["", OWN_KAFKA], ids=["mqtt", "kafka"])
@pytest.mark.parametrize("address", ["127.0.0.1:1883", "LocalHost:1883", "[::1]:1883"])
def test_loopback_broker_is_shared_only_within_a_machine(keys: str, address: str) -> None:
    claim = make_claim(keys, at=address)
    assert claim.competes_with(make_claim(keys, at="127.0.0.1:1883"))
    assert not claim.competes_with(make_claim(keys, at="127.0.0.1:1884"))
    assert not claim.competes_with(make_claim(keys, at=address, machine="b"))


def test_machines_that_share_any_remote_broker_compete() -> None:
    assert make_claim(at="north:1883").competes_with(make_claim(at="south:1883 north:1883", machine="b"))


@pytest.mark.parametrize(
    ("keys", "tokens", "competes", "levels"),
    [
        (HOOK, "old", True, []),
        (HOOK, "new", True, ["warning"]),
        (EDITED_HOOK, "new old", True, ["warning"]),
        (EDITED_HOOK, "new", False, ["note"]),
    ],
)
def test_http_mappings_are_independent_only_if_token_and_definition_differ(
    keys: str, tokens: str, competes: bool, levels: list[str]
) -> None:
    claim = make_claim(HOOK, tokens="old")
    other = make_claim(keys, tokens=tokens, machine="b")
    assert claim.competes_with(other) == competes
    assert [notice["level"] for notice in describe_namesakes("a", claim, [Offer("b", (other,))])] == levels


@pytest.mark.parametrize("site", ["", "north"])
def test_mappings_of_different_kinds_or_kafka_topics_are_independent(site: str) -> None:
    claims = [
        make_claim(at="north:1883", site=site),
        make_claim(HOOK, tokens="old", site=site),
        make_claim(LOG_TOPIC, site=site),
        make_claim('kafka = "house"\n', site=site),
    ]
    for claim in claims:
        assert list(filter(claim.competes_with, claims)) == [claim]


def test_site_overrides_addresses_and_tokens_but_does_not_divide_the_log() -> None:
    north = make_claim(at="broker:1883", site="north")
    assert north.competes_with(make_claim(at="127.0.0.1:1883", site="north", machine="b"))
    assert not north.competes_with(make_claim(at="broker:1883", site="south"))
    assert not north.competes_with(make_claim(at="broker:1883"))
    assert not make_claim(HOOK, tokens="old", site="north").competes_with(make_claim(HOOK, tokens="old", site="south"))
    assert make_claim(LOG_TOPIC, site="north").competes_with(make_claim(LOG_TOPIC, site="south"))


def test_claim_of_0_4_competes_by_name_and_address() -> None:
    released = Claim("plant", brokers=("127.0.0.1:1883",))
    assert make_claim(at="127.0.0.1:1883", site="north").competes_with(released)
    assert not make_claim(at="north:1883").competes_with(released)
    assert make_claim(HOOK, tokens="old").competes_with(Claim("plant", is_http=True))


def test_ids_stay_the_same_across_releases() -> None:
    assert make_claim(at="north:1883").source_ids == ("577438bfcff4f8d9",)
    assert make_claim(HOOK, tokens="old").source_ids == ("12fd875274a49825", "7d0c1ed72111a51e")


@pytest.mark.parametrize("address", ["south:1883", "127.0.0.1:1883"])
def test_note_about_two_brokers_calls_them_right_and_limits_site_to_one_broker(address: str) -> None:
    other = Offer("b", (make_claim(at=address, machine="b"),))
    (note,) = describe_namesakes("a", make_claim(at="127.0.0.1:1883"), [other])
    assert "that is right for two brokers; only if both reach one broker" in note["text"]


def test_note_about_different_kinds_of_sources_advises_no_site() -> None:
    (note,) = describe_namesakes("a", make_claim(at="north:1883"), [Offer("b", (make_claim(HOOK, tokens="old"),))])
    assert note["text"].endswith("so both run it")
