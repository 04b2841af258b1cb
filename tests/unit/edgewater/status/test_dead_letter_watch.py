"""The warning about dead letters that keep rising."""

import pytest

from edgewater.status.dead_letter_watch import DeadLetterWatch


@pytest.mark.parametrize(
    ("rejected_s", "expected"),
    [
        (range(100), None),
        (range(0, 20_000, 4000), None),
        (range(601), (120, 720)),
        (range(0, 3601, 900), (1800, 5400)),
    ],
)
def test_warning_lasts_from_the_third_rise_until_twice_the_longest_pause(
    rejected_s: range, expected: tuple[int, int] | None
) -> None:
    watch = DeadLetterWatch()
    count = 0
    warned_s = []
    for now_s in range(20_000):
        count += now_s in rejected_s
        if warnings := watch.update({"mapping good": 0, "mapping bad": count}, now_s):
            assert [warning["name"] for warning in warnings] == ["mapping bad"]
            warned_s.append(now_s)
    assert warned_s == ([] if expected is None else [*range(expected[0], expected[1] + 1)])
