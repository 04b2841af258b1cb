"""Run the pipeline simulation from the command line.

    python -m tests.simulation.flow --seeds 1000 --first 0
    python -m tests.simulation.flow --seed 42                one seed, with its trace
    python -m tests.simulation.flow --sabotages              writes sabotages.md beside this file

`--sabotages` searches for a seed that detects each removed rule. If a seed finds a violation, the command prints a
minimal list of events and exits with status 1.
"""

import argparse
import logging
import sys
import time

from tests.simulation.flow.plan import Totals, patched, plan_of, run, shrunk
from tests.simulation.flow.sabotages import SABOTAGES
from tests.simulation.flow.table import PAGE, found_by, page_with, rows_of, table_of

PROGRESS_S = 30.0


def _seeds(first: int, count: int) -> int:
    totals = Totals()
    began_s = told_s = time.monotonic()
    with patched():
        for seed in range(first, first + count):
            kind, events = plan_of(seed)
            result = run(kind, events)
            totals.add(result)
            if result.found:
                print(f"{shrunk(result, kind)}\n\nrepeat with: make simulate SEEDS=1 SEED={seed}")
                return 1
            if time.monotonic() > told_s + PROGRESS_S:
                told_s = time.monotonic()
                print(f"{totals}, {told_s - began_s:.0f} s", flush=True)
    print(f"{totals}, {time.monotonic() - began_s:.0f} s, {time.process_time() / count * 1000:.0f} ms of CPU a seed")
    return 0


def _seed(seed: int) -> int:
    kind, events = plan_of(seed)
    with patched():
        result = run(kind, events, trace=True)
    print(kind, *result.trace, f"found: {result.found or 'nothing'}", sep="\n")
    return bool(result.found)


def _sabotages() -> int:
    rows = []
    for sabotage in SABOTAGES:
        found = found_by(sabotage)
        print(f"{sabotage.rule}: {'not found' if found is None else f'{found[0]} seeds: {found[1]}'}", flush=True)
        rows.append((sabotage, found))
    PAGE.write_text(page_with(table_of(rows_of(rows))), encoding="utf-8")
    return int(any(found is None for _, found in rows))


def main() -> int:
    """The command."""
    logging.disable(logging.CRITICAL)  # what the product logs of its troubles: there are many
    parser = argparse.ArgumentParser(prog="make simulate", description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--seeds", type=int, default=1000, help="how many (default: %(default)s)")
    parser.add_argument("--first", type=int, default=0, help="the first (default: %(default)s)")
    parser.add_argument("--seed", type=int, help="only this one, with its whole trace")
    parser.add_argument("--sabotages", action="store_true", help="how many seeds each sabotage needs, into the page")
    arguments = parser.parse_args()
    if arguments.sabotages:
        return _sabotages()
    return _seeds(arguments.first, arguments.seeds) if arguments.seed is None else _seed(arguments.seed)


if __name__ == "__main__":
    sys.exit(main())
