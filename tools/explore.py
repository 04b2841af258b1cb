"""Search for faults with new seeds: the models, the simulations, chaos and fuzzing, in rounds.

    python -m tools.explore --minutes 30       (or: make explore MINUTES=30)

No search starts after the time is up. The first failure ends the run and prints the command that repeats it.
Add its seed to the test with `@pytest.mark.seeds(NUMBER)`, so that every later run tries it.
"""

import argparse
import os
import secrets
import shlex
import subprocess
import sys
import time

from tests.repository.sources import ROOT
from tests.support.seeds import SEED_VARIABLE

_SEED_LIMIT = 2**31


def list_searches(seed: int) -> list[list[str]]:
    """Return the commands of one round, each of which takes about a minute."""
    first = ("--first", str(seed))
    searches = [
        ["tests.simulation.flow", *first, "--seeds", "300"],
        ["tests.property.derived", *first, "--seeds", "20"],
        ["tests.property.alarms", *first, "--seeds", "5"],
        ["tests.faults.chaos_run", "--seed", str(seed), "--minutes", "1"],
        ["tests.faults.fuzz", "--seed", str(seed), "--minutes", "1"],
        ["pytest", "-q", "-n", "auto", "-m", "not extended", "tests/property", "tests/component/model_checks"],
    ]
    return [[sys.executable, "-m", *search] for search in searches]


def main() -> int:
    """Run rounds until the time is up, and return 1 at the first failure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=5)
    end_s = time.monotonic() + 60 * parser.parse_args().minutes
    while True:
        seed = secrets.randbelow(_SEED_LIMIT)
        for command in list_searches(seed):
            if time.monotonic() >= end_s:
                print("no fault was found")
                return 0
            line = f"{SEED_VARIABLE}={seed} {shlex.join(command)}"
            print(f"\n===== {line}", flush=True)
            if subprocess.call(command, cwd=ROOT, env={**os.environ, SEED_VARIABLE: str(seed)}) != 0:
                print(f"FAILED; repeat with: {line}")
                return 1


if __name__ == "__main__":
    sys.exit(main())
