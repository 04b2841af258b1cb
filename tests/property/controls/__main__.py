"""Run a range of seeds, and print the history of each one that fails."""

import argparse
import logging
import sys
import time
import traceback
from collections import Counter

from tests.simulation.lake_transaction.sabotages import edited

from .runner import run_seed
from .sabotages import SABOTAGES


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.property.controls", description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--bursts", type=int, default=4, help="how many bursts of events a seed has")
    parser.add_argument("--real", action="store_true", help="run the whole alarm service on a real lake")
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
                counts += run_seed(seed, is_real=arguments.real, bursts=arguments.bursts)
            except Exception as error:  # noqa: BLE001 - any error of the product fails the seed
                failed.append(seed)
                print(f"seed {seed} fails:\n", *traceback.format_exception(error, limit=-2), sep="", flush=True)
                if arguments.sabotage:
                    break
    print(f"{dict(counts)}; {(time.process_time() - started_s) / counts['seeds']:.2f} CPU seconds per seed")
    print(f"failed seeds: {failed}" if failed else "all seeds passed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
