"""When a worker commits offsets to its consumer group."""

import pytest

from stream_jobs.worker.consuming.group_offsets import GroupOffsets


@pytest.fixture
def group():
    group = GroupOffsets(log_retention_s=3600)
    group.record_commit({0: 100, 1: 7}, 0)
    return group


def test_small_advance_waits_for_half_a_minute_or_for_the_stop(group):
    assert group.select_due({0: 101, 1: 7}, 29) == {}
    assert group.select_due({0: 101, 1: 7}, 30) == {0: 101}
    assert group.select_due({0: 101, 1: 7}, 1, is_last=True) == {0: 101}


def test_offsets_lag_no_longer_than_the_log_retains_records():
    group = GroupOffsets(log_retention_s=0)
    group.record_commit({0: 100}, 0)
    assert group.select_due({0: 101}, 0) == {0: 101}


@pytest.mark.parametrize("offsets", [{2: 0}, {0: 99}, {0: 600, 1: 8}], ids=["first", "rewound", "far ahead"])
def test_offset_that_matters_is_committed_at_once(group, offsets):
    assert group.select_due(offsets, 1) == offsets
