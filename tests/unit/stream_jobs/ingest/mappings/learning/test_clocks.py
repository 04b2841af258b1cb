"""Test how `mapping learn` judges the clocks of devices."""

import tomllib

import pytest

from stream_jobs.ingest.mappings.learning.inference import MappingProposal, SampledMessage, propose_mappings
from tests.support.data.firmware_traffic import LOCAL_TIME, NOW_S, NOW_US, encode_payload


def learn(topic: str, *payloads: object, is_live: bool = True) -> MappingProposal:
    """Propose mappings for messages that arrived at NOW_US, after listening for ten more minutes."""
    messages = [SampledMessage(topic, encode_payload(payload)) for payload in payloads]
    return propose_mappings(messages, NOW_US + 600_000_000, dict.fromkeys(messages, NOW_US) if is_live else {})


@pytest.mark.parametrize(
    ("topic", "payload", "offset", "remedy", "alternative"),
    [
        ("r/n1", {"ts": LOCAL_TIME, "t": 1}, "1 h 0 min ahead", "set timezone = ", 'time = ""'),
        ("r/n1", {"ts": "2026-03-14 03:00:01", "t": 1}, "5 h 0 min behind", "set timezone = ", 'time = ""'),
        ("r/n1", {"ts": NOW_S + 900, "t": 1}, "15 min ahead", "set the clock", 'time = ""'),
        ("zigbee2mqtt/n1", {"last_seen": f"{LOCAL_TIME}Z", "t": 1}, "1 h 0 min ahead", "set the clock", 'time = ""'),
    ],
)
def test_wrong_time_is_questioned_only_in_a_live_message(
    topic: str, payload: object, offset: str, remedy: str, alternative: str
) -> None:
    ((question, answer),) = learn(topic, payload).doubts

    assert f"QUESTION: the times of n1 ({offset})" in question
    assert remedy in question
    assert f"alternative: {alternative}  ->  n1: " in answer
    assert not learn(topic, payload, is_live=False).doubts


def test_backlog_and_repeated_states_do_not_count_as_a_wrong_clock() -> None:
    assert not learn("r/n1", {"ts": NOW_S - 2, "t": 1}, {"ts": NOW_S - 7200, "t": 2}).doubts
    assert not learn("zigbee2mqtt/n1", {"last_seen": "2026-03-11T08:00:00Z", "t": 1}).doubts


def test_correct_clock_does_not_hide_a_wrong_one_on_the_same_topic() -> None:
    payloads = [{"device_id": "n1", "ts": NOW_S, "t": 1}, {"device_id": "n2", "ts": NOW_S - 600, "t": 2}]

    ((question, _),) = learn("r/data", *payloads).doubts

    assert "the times of r-n2 (10 min behind) differ" in question


@pytest.mark.parametrize("time", ["2026-03-14 08:00:00", "2026-03-14 09:00:00"])
def test_rtl_433_needs_no_key_and_no_answer_for_a_time_in_any_zone(time: str) -> None:
    proposal = learn("rtl_433/pi/events", {"time": time, "model": "Nexus-TH", "id": 3, "humidity": 40})

    (table,) = tomllib.loads(proposal.text)["mappings"]
    assert table.keys().isdisjoint(("time", "timezone"))
    assert not proposal.doubts
