"""The simplest function file, which the warm parent runs through before it forks (see `rehearsal.py`)."""

from edgewater import every


@every(1.0)
def rehearsed() -> dict[str, float]:
    """One reading."""
    return {"value": 1.0}
