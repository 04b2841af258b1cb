"""Choose the seed of all random tests, so that a run can be repeated exactly.

The seed is `DEFAULT_SEED` unless `EDGEWATER_SEED` names another one. `make explore` draws new ones.
"""

import os

from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

SEED_VARIABLE = "EDGEWATER_SEED"
DEFAULT_SEED = 0


def current_seed() -> int:
    """Return the seed of this run."""
    return int(os.environ.get(SEED_VARIABLE) or DEFAULT_SEED)


def ignore_source_constants() -> None:
    """Make Hypothesis's examples depend on the seed alone.

    Hypothesis mixes in the literals of every project module that is imported. Its examples would then change with the
    tests that the same worker ran before, and with every unrelated edit. It has no setting for this, so a private
    function is replaced; `tests/repository/test_seeds.py` fails if that stops working.
    """
    providers._get_local_constants = Constants
