"""Test which lost connections make a mapping stop asking for Sparkplug births."""

import pytest

from stream_jobs.ingest.mappings.mqtt_source.rebirth_guard import PROOF_S, RebirthGuard


@pytest.mark.parametrize(
    ("lasts_s", "by_broker", "expected"), [(1, True, 2), (1, False, 10), (PROOF_S, True, 10)], ids=str
)
def test_only_a_broker_that_disconnects_soon_after_requests_ends_them(lasts_s, by_broker, expected):
    guard = RebirthGuard()
    requests = 0
    for node in range(10):
        requests += guard.admit(f"spBv1.0/g/NCMD/{node}", 100 * node)
        guard.on_still_connected(100 * node + lasts_s)
        guard.on_disconnected(by_broker=by_broker)
    assert requests == expected


def test_harmless_topic_is_not_blamed_for_a_bad_link_and_outlasts_a_denied_one():
    guard = RebirthGuard()
    guard.admit("allowed", 0)
    guard.on_still_connected(PROOF_S)

    for topic, has_given_up in (("allowed", False), ("denied", True)):
        for _ in range(5):
            guard.admit(topic, 100)
            guard.on_disconnected(by_broker=True)
        assert guard.has_given_up is has_given_up
    assert (guard.admit("allowed", 200), guard.admit("denied", 200)) == (True, False)
