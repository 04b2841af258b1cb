"""Test when HTTP requests are admitted, and for how long their retries are recognized."""

from __future__ import annotations

import asyncio

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.mappings.http_source import writes
from stream_jobs.mappings.http_source.refusals import RefusedRequestError
from stream_jobs.mappings.http_source.writes import WriteQueue


def test_log_without_progress_refuses_new_writes_but_a_slow_one_does_not():
    async def run():
        clock = ManualClock()
        queue = WriteQueue(10**6, 5, clock, lambda: True, lambda: None)
        clock.advance(100)
        first, _ = queue.admit("m", "t", "", b"1")
        clock.advance(4)
        queue.note_progress()
        clock.advance(4)
        queue.admit("m", "t", "", b"2")
        clock.advance(2)
        with pytest.raises(RefusedRequestError, match="does not answer"):
            queue.admit("m", "t", "", b"3")
        assert queue.admit("m", "t", "", b"1") == (first, True)
        assert [write.body for write in queue.admitted] == [b"1", b"2"]

    asyncio.run(run())


def test_only_an_identical_request_joins_and_only_within_the_limits(monkeypatch):
    monkeypatch.setattr(writes, "REMEMBERED_MAX", 3)
    requests = [("m", "t", "s", b"1"), ("n", "t", "s", b"1"), ("m", "u", "s", b"1"), ("m", "t", "ms", b"1")]

    async def run():
        clock = ManualClock()
        queue = WriteQueue(10**6, 5, clock, lambda: True, lambda: None)
        assert [queue.admit(*request)[1] for request in requests] == [False] * 4
        queue.finish(queue.admitted)
        assert queue.bytes == 0
        assert [queue.admit(*request)[1] for request in requests] == [False, True, True, True]
        clock.advance(writes.REMEMBERED_S)
        queue.note_progress()
        assert not queue.admit(*requests[1])[1]

    asyncio.run(run())
