"""Run one seed on either server."""

from collections import Counter

from .memory_server import open_memory_server
from .model import Model
from .real_server import open_real_server
from .scenarios import generate_scenario

_HISTORY_LINES = 40


def run_seed(seed: int, *, is_real: bool = False, bursts: int = 4) -> Counter[str]:
    """Return how often each kind of event and check has occurred."""
    with open_real_server() if is_real else open_memory_server() as server:
        model = Model(generate_scenario(seed, bursts), server)
        try:
            model.run()
        except Exception as error:
            command = (
                f"python -m tests.property.controls --first {seed} --seeds 1 --bursts {bursts}{' --real' * is_real}"
            )
            error.add_note("\n".join([*model.history[-_HISTORY_LINES:], f"repeat it with: {command}"]))
            raise
    return model.counts
