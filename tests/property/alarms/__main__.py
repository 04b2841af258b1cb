"""Run a range of seeds, and print the history of each one that fails."""

import argparse
import logging
import sys
import time
import traceback
from collections import Counter

from tests.simulation.lake_transaction.sabotages import edited

from .model import run_scenario
from .sabotages import SABOTAGES
from .scenarios import generate_scenario


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.property.alarms", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--sabotage", choices=SABOTAGES, help="break the product, and stop at the first failure")
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    counts = Counter[str]()
    failed = []
    started_s = time.process_time()
    with edited(SABOTAGES[arguments.sabotage].edits if arguments.sabotage else ()):
        for seed in range(arguments.first, arguments.first + arguments.seeds):
            counts["seeds"] += 1
            try:
                counts += run_scenario(generate_scenario(seed))
            except Exception as error:  # noqa: BLE001 - any error of the product fails the seed
                failed.append(seed)
                print(*traceback.format_exception(error, limit=-3), f"seed {seed} fails: {error}\n", sep="", flush=True)
                if arguments.sabotage:
                    break
    print(f"{dict(counts)}; {(time.process_time() - started_s) / counts['seeds']:.2f} CPU seconds per seed")
    print(f"failed seeds: {failed}" if failed else "all seeds passed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
