"""Run the written stories or a range of seeds, and print what the oracle finds."""

import argparse
import logging
import sys
import time
from collections import Counter

from tests.simulation.lake_transaction.sabotages import edited

from .sabotages import SABOTAGES
from .simulation import run_story
from .stories import STORIES, draw_story


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.property.controls.outcomes", description=__doc__)
    parser.add_argument("stories", nargs="*", metavar="STORY", help=f"by default all of: {', '.join(STORIES)}")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=0, help="how many seeds to run instead of the written stories")
    parser.add_argument("--history", action="store_true", help="print all that happens")
    parser.add_argument("--sabotage", choices=SABOTAGES, help="break the product")
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)

    stories = {f"seed {seed}": draw_story(seed) for seed in range(arguments.first, arguments.first + arguments.seeds)}
    stories = stories or {name: STORIES[name] for name in arguments.stories or STORIES}
    counts = Counter[str]()
    failed = 0
    started_s = time.process_time()
    with edited(SABOTAGES[arguments.sabotage].edits if arguments.sabotage else ()):
        for name, story in stories.items():
            result = run_story(story)
            counts += result.counts
            failed += bool(result.faults)
            if arguments.history:
                print(story, *result.history, sep="\n")
            for fault, at_s in result.faults.items():
                print(f"{name} fails at {at_s} s: {fault}", flush=True)
    print(", ".join(f"{name}: {count}" for name, count in counts.items()))
    print(f"{(time.process_time() - started_s) / len(stories):.2f} CPU seconds per story")
    print(f"{failed} of {len(stories)} failed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
