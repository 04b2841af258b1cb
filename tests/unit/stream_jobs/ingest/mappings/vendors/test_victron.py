"""Test the keep-alives against the timeout and the payloads that Victron documents."""

import json

from stream_jobs.ingest.mappings.vendors.victron import KeepAliveSchedule


def test_two_keep_alives_follow_within_the_timeout_and_repeat_no_values():
    schedule = KeepAliveSchedule()
    first, *later = (payload for now_s in range(60) for _, payload in schedule.take_due(["a1"], now_s))

    assert first == b""
    assert [json.loads(payload) for payload in later] == [{"keepalive-options": ["suppress-republish"]}] * 2

    schedule.restart()
    assert schedule.take_due(["a1", "b2"], 60) == [("R/a1/keepalive", b""), ("R/b2/keepalive", b"")]
