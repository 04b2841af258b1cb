"""Run the written stories in CI and many drawn ones in `make test-all`, and check that the oracle can fail."""

import pytest

from tests.property.controls.outcomes.sabotages import SABOTAGES
from tests.property.controls.outcomes.simulation import run_story
from tests.property.controls.outcomes.stories import STORIES, Story, draw_story
from tests.property.controls.outcomes.verdicts import Excuse
from tests.simulation.lake_transaction.sabotages import edited

_EXCESSES = ("always-resend", "always-notify")
_EXCUSED = {"press-while-away": {Excuse.HIDDEN_PRESS: 1}, "repeat-meets-a-boot": {Excuse.EARLY_REPEAT: 1}}


def check_story(story: Story) -> dict[Excuse, int]:
    """Return the counts of the unwanted starts that no message could have prevented."""
    result = run_story(story)
    assert not result.faults, "\n".join(result.history)
    assert result.counts["commands"]
    return {excuse: result.counts[excuse] for excuse in Excuse if result.counts[excuse]}


@pytest.mark.parametrize("name", STORIES)
def test_the_owner_finds_no_fault_in_a_written_story(name: str) -> None:
    assert check_story(STORIES[name]) == _EXCUSED.get(name, {})


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.extended) for seed in range(2, 66))]
)
def test_the_owner_finds_no_fault_in_a_drawn_story(seed: int) -> None:
    check_story(draw_story(seed))


@pytest.mark.parametrize(
    "name", [name if name in _EXCESSES else pytest.param(name, marks=pytest.mark.extended) for name in SABOTAGES]
)
def test_a_sabotage_is_noticed(name: str) -> None:
    sabotage = SABOTAGES[name]
    with edited(sabotage.edits):
        assert sabotage.fault in run_story(STORIES[sabotage.story]).faults
