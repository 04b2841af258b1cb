"""Pauses between tries."""

import random

import pytest

from edgewater.system.backoff import Backoff


class TestBackoff:
    def test_pauses_double_up_to_the_longest_and_begin_again_after_a_reset(self) -> None:
        """What worked again is tried soon when it fails next."""
        backoff = Backoff(0.5, 3.0)
        assert [backoff.next_s() for _ in range(5)] == [0.5, 1.0, 2.0, 3.0, 3.0]
        backoff.reset()
        assert backoff.next_s() == 0.5

    def test_who_counts_failures_gets_the_same_pauses(self) -> None:
        """Also after more failures than a power of two can be computed for."""
        assert [Backoff(0.5, 3.0).after_s(failures) for failures in (1, 2, 3, 4, 100_000)] == [0.5, 1.0, 2.0, 3.0, 3.0]

    @pytest.mark.parametrize(("jitter", "least"), [(1.0, 0.0), (0.5, 5.0), (0.2, 8.0)])
    def test_the_random_part_is_spread_over_all_of_it(self, jitter: float, least: float) -> None:
        """Those who failed together come back one by one."""
        backoff = Backoff(10.0, 10.0, jitter=jitter, generator=random.Random(1))
        pauses = [backoff.next_s() for _ in range(500)]
        width = 10.0 - least
        assert least <= min(pauses) < least + width / 20
        assert 10.0 - width / 20 < max(pauses) <= 10.0

    def test_the_same_random_source_gives_the_same_pauses(self) -> None:
        """Simulations are repeated by their seed."""
        one, other = (Backoff(1.0, 60.0, jitter=1.0, generator=random.Random(7)) for _ in range(2))
        assert [one.next_s() for _ in range(9)] == [other.next_s() for _ in range(9)]
