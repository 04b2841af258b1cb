"""Check which version of a stored step has made each result.

An edit applies to new rows, and to any others that the engine replays. So the oracle knows only a lower bound.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from .oracle import get_time, to_us
from .steps import Row


@dataclass
class Versions:
    """For each version of a step, when it was deployed, and from which time of a row on it was rerun."""

    deployed_at: dict[int, int] = field(default_factory=dict)
    rerun_from: dict[int, int] = field(default_factory=dict)

    def check(self, results: Iterable[Row]) -> list[Row]:
        """Check the version of each result, and return the results without it."""
        checked = []
        for result in results:
            required = [version for version, start in self.rerun_from.items() if start <= get_time(result)]
            if received_at := result.get("arrived"):
                required += [version for version, time in self.deployed_at.items() if time < to_us(received_at)]

            assert result["version"] >= max(required, default=0), f"an outdated version has made {result}"
            checked.append(result | {"version": None})
        return checked
