"""A minimal function file that the fork server runs to warm up (see `fork_warmup.py`)."""

# Users import from either package, and each resolves a name on its first use.
from edge_agent import every as _every  # noqa: F401 - see above
from edgewater import every


@every(1.0)
def warm_up_function() -> dict[str, float]:
    return {"value": 1.0, "count": 1}
