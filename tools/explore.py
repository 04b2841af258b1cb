"""Search for faults with new seeds: the models, the oracles, the simulations, power cuts, chaos and fuzzing, in rounds.

    python -m tools.explore --minutes 30       (or: make explore MINUTES=30)

No search starts after the time is up. The first failure ends the run and prints the command that repeats it.
Add its seed to the test with `@pytest.mark.seeds(NUMBER)`, so that every later run tries it.
"""

import argparse
import os
import random
import secrets
import shlex
import subprocess
import sys
import time

from tests.property.alarms.scenarios import REMOTE_SEEDS_FROM
from tests.repository.sources import ROOT
from tests.support.oracle.states import STATES
from tests.support.seeds import SEED_VARIABLE

_SEED_LIMIT = 2**31
_PYTEST = ("pytest", "-q", "-n", "auto")
_ORACLE = "tests/component/model_checks/test_query_oracle.py"
_EXTENDED_TESTS = (
    (_ORACLE, "object_store"),
    ("tests/component/model_checks/test_derived_tables.py", "series_macros"),
    ("tests/property/alarms", "many_seeds and not test_model.py"),
    ("tests/simulation", "more_seeded_schedules or converge_in"),
    ("tests/e2e/postgres", "many_generated_queries"),
    ("tests/e2e/benchmarks", "one_other"),
    ("tests/faults/power/test_site_cuts.py", "twenty_cuts"),
)
"""The path and pytest's `-k` of extended tests that take the seed and have no command of their own."""


def list_searches(seed: int) -> list[list[str]]:
    """Return the commands of one round, each of which takes one to five minutes.

    The seed chooses their order, so that short runs do not all make the same few searches.
    """
    first = ("--first", str(seed))
    searches = [
        ["tests.simulation.flow", *first, "--seeds", "300"],
        ["tests.property.derived", *first, "--seeds", "20"],
        ["tests.property.derived", *first, "--seeds", "20", "--timezone", "Asia/Kolkata"],
        ["tests.property.derived", *first, "--seeds", "10", "--retention"],
        ["tests.property.derived", *first, "--seeds", "5", "--forget"],
        ["tests.property.derived", *first, "--seeds", "5", "--stored"],
        # The alarms' model has three kinds of scenarios, each with its own range of seeds.
        ["tests.property.alarms", "--first", str(seed % REMOTE_SEEDS_FROM), "--seeds", "10"],
        ["tests.property.alarms", "--first", str(seed + REMOTE_SEEDS_FROM), "--seeds", "5"],
        ["tests.property.alarms", "--first", str(-seed - 5), "--seeds", "5"],
        ["tests.property.controls", *first, "--seeds", "200"],
        ["tests.property.controls.outcomes", *first, "--seeds", "60"],
        ["tests.faults.chaos_run", "--seed", str(seed), "--minutes", "1"],
        ["tests.faults.fuzz", "--seed", str(seed), "--minutes", "1"],
        [*_PYTEST, "-m", "not extended", "tests/property"],
        [*_PYTEST, "-m", "not extended", "tests/component/model_checks"],
    ]
    searches += [[*_PYTEST, "-m", "extended", "-k", keyword, path] for path, keyword in _EXTENDED_TESTS]

    states = [*STATES]
    oracle_test = f"{_ORACLE}::test_all_kinds_of_random_queries_match_plain_duckdb[{states[seed % len(states)]}]"
    searches.append([*_PYTEST, oracle_test])

    random.Random(seed).shuffle(searches)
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
