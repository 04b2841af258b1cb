"""Counts with their nouns."""

from edgewater.text.plurals import count_of


def test_count_of_uses_the_singular_only_for_one():
    assert [count_of(count, "alarm") for count in (0, 1, 2)] == ["0 alarms", "1 alarm", "2 alarms"]
    assert [count_of(count, "batch", "batches") for count in (1, 2)] == ["1 batch", "2 batches"]
