"""Print how often each kind of candidate is rolled back, how soon, and after how many devices. It takes three minutes.

    python -m tests.simulation.rollout [--seed 0] [--scale 0.1] [--candidate equal] [--trigger hour]

The fleets have 1, 3, 20 and 1,000 devices. An equal candidate runs in a harsh fleet: up to 30 % of the calls fail, half
of the sensors are out every 10 minutes and half of the links every 30, and each device loses its power and its site's
network once a day. The others run in a calm fleet, where up to 0.5 % of the calls fail. Messages and yields come at
random, every 5 s on average. Half of the sensors return text after each start, for 30 s in the harsh fleet and for
under a second in the calm one.

Exit with status 1 if more than 2 % of the rollouts of an equal candidate are rolled back in any cell.
"""

import argparse
import math
import sys
from collections.abc import Iterable

from edgewater.text.units import format_duration
from tests.simulation.rollout.device import CANDIDATES, TRIGGERS
from tests.simulation.rollout.fleet import Scenario, median_duration_s, share

_RUNS_OF_EQUAL = {1: 1000, 3: 500, 20: 100, 1000: 4}
_RUNS_OF_FAULTY = {1: 100, 3: 100, 20: 30, 1000: 3}


def _join_percentages(shares: Iterable[float]) -> str:
    return " / ".join(f"{100 * value:.3g}" for value in shares)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--scale", type=float, default=1.0, help="multiply the number of runs by this")
    parser.add_argument("--candidate", choices=CANDIDATES)
    parser.add_argument("--trigger", choices=TRIGGERS)
    arguments = parser.parse_args()
    print("| candidate | called by each | rolled back, % | unfinished, % | median time | most devices reached |")
    print("|---|---|---|---|---|---|")
    status = 0
    for candidate in [arguments.candidate] if arguments.candidate else CANDIDATES:
        runs = _RUNS_OF_EQUAL if candidate == "equal" else _RUNS_OF_FAULTY
        for trigger in [arguments.trigger] if arguments.trigger else TRIGGERS:
            cells = [
                Scenario(candidate, trigger, devices).run(arguments.seed, math.ceil(count * arguments.scale))
                for devices, count in runs.items()
            ]
            columns = (
                _join_percentages(share(cell, "rolled back") for cell in cells),
                _join_percentages(share(cell, "paused") + share(cell, "running") for cell in cells),
                " / ".join(format_duration(median_duration_s(cell)) for cell in cells),
                " / ".join(f"{max(outcome.reached for outcome in cell):,}" for cell in cells),
            )
            print(f"| {candidate} | {trigger} | {' | '.join(columns)} |", flush=True)
            if candidate == "equal" and any(share(cell, "rolled back") > 0.02 for cell in cells):
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
