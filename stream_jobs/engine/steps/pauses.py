"""Let `jobs rerun` pause a step while it commits. The position `<table>/pause` has the time at which the pause ends."""

from lake.snapshots.progress import ProgressStore
from lake.tables.staging import PositionUpdate
from lake.transaction_log.clock_jumps import GAP_US_MAX

_PAUSE = "/pause"


def is_paused(store: ProgressStore, step: str, now_us: int) -> bool:
    until_us = store.read_state(step + _PAUSE)
    # A pause takes minutes. One that ends much later was left by a rerun that died while the clock was ahead.
    return bool(until_us) and now_us < int(until_us) < now_us + GAP_US_MAX


def update_pause(store: ProgressStore, step: str, until_us: int | None) -> PositionUpdate:
    """Return the update that pauses a step, or with None ends its pause."""
    return store.update_state(step + _PAUSE, 0, b"" if until_us is None else b"%d" % until_us)
