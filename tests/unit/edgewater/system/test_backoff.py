"""Exponential backoff."""

import random

import pytest

from edgewater.system.backoff import Backoff


class TestBackoff:
    def test_delay_doubles_up_to_the_maximum_and_restarts_after_reset(self) -> None:
        backoff = Backoff(0.5, 3.0)
        assert [backoff.next_s() for _ in range(5)] == [0.5, 1.0, 2.0, 3.0, 3.0]
        backoff.reset()
        assert backoff.next_s() == 0.5

    def test_after_s_gives_the_same_delays_without_overflow(self) -> None:
        assert [Backoff(0.5, 3.0).after_s(failures) for failures in (1, 2, 3, 4, 100_000)] == [0.5, 1.0, 2.0, 3.0, 3.0]

    @pytest.mark.parametrize(("jitter", "least"), [(1.0, 0.0), (0.5, 5.0), (0.2, 8.0)])
    def test_jitter_covers_its_whole_range(self, jitter: float, least: float) -> None:
        backoff = Backoff(10.0, 10.0, jitter=jitter, generator=random.Random(1))
        pauses = [backoff.next_s() for _ in range(500)]
        width = 10.0 - least
        assert least <= min(pauses) < least + width / 20
        assert 10.0 - width / 20 < max(pauses) <= 10.0

    def test_same_random_seed_gives_the_same_delays(self) -> None:
        one, other = (Backoff(1.0, 60.0, jitter=1.0, generator=random.Random(7)) for _ in range(2))
        assert [one.next_s() for _ in range(9)] == [other.next_s() for _ in range(9)]
