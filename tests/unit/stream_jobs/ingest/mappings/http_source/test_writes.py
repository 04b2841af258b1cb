"""Test when HTTP requests are admitted."""

import asyncio

import pytest

from edgewater.system.clock import ManualClock
from stream_jobs.ingest.mappings.http_source.refusals import RefusedRequestError
from stream_jobs.ingest.mappings.http_source.writes import RESERVED_BYTES, WriteQueue


def test_log_without_progress_counts_as_stalled_but_a_slow_one_does_not():
    async def run():
        clock = ManualClock()
        queue = WriteQueue(["m"], 10**6, 5, clock, lambda: True, lambda: None)
        clock.advance(100)
        queue.admit("m", "t", "", b"1")
        clock.advance(4)
        queue.note_progress()
        clock.advance(4)
        queue.check_log()

        clock.advance(2)
        with pytest.raises(RefusedRequestError, match="does not answer"):
            queue.check_log()

        queue.finish(queue.admitted["m"])
        queue.check_log()
        assert queue.buffered_bytes == 0

    asyncio.run(run())


def test_mapping_that_fills_the_buffer_leaves_a_reserve_to_the_others():
    queue = WriteQueue(["flood", "other"], 4 * RESERVED_BYTES, 5, ManualClock(), lambda: True, lambda: None)
    queue.reserve("flood", 4 * RESERVED_BYTES)
    queue.reserve("other", RESERVED_BYTES)

    for mapping in ("flood", "other"):
        with pytest.raises(RefusedRequestError, match="more data arrives"):
            queue.reserve(mapping, 1)


def test_main_loop_is_woken_once_for_the_writes_that_arrive_together():
    async def run():
        admitted_at_wakes = []
        queue = WriteQueue(
            ["m"], 10**6, 5, ManualClock(), lambda: True, lambda: admitted_at_wakes.append(len(queue.admitted["m"]))
        )
        for count in (3, 1):
            for _ in range(count):
                queue.admit("m", "t", "", b"1")
            await asyncio.sleep(0)
        assert admitted_at_wakes == [3, 4]

    asyncio.run(run())
