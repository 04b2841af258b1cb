"""The fixture of the controller's tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fakes.controlled_fleet import ControlledFleet


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[ControlledFleet]:
    """A controller with the devices `north-1`, `north-2` and, behind a second broker, `south-1`."""
    controlled = ControlledFleet(tmp_path)
    controlled.add("north-1", site="north")
    controlled.add("north-2", site="north")
    controlled.add("south-1", site="south", broker=1)
    yield controlled
    controlled.kill()
