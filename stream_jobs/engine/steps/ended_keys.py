"""Decide which keys of a step with `forget=` can be freed, because no row can reach their state any more.

Rows before the horizon are never applied, also if the retention is lengthened or removed. So once a key's time to live
has ended before the horizon, its next row starts from the initial state, whether or not the key is still known.

A horizon that a wrong clock has set is lowered again, so it is not trusted alone. The time to live must also have ended
by a second measure: the time of the latest frozen row, plus the time for which the engine has since run without rows.
"""

from collections.abc import Mapping

from lake.transaction_log.regions import BEFORE_ALL

from .history import History
from .protocol import StepDescription


def find_ended_keys(
    step: StepDescription, histories: Mapping[str, History], horizon: int, quiet_us: int
) -> dict[str, int]:
    """Return the keys that can be freed, each with the first time at which a row does not need its history.

    `quiet_us` is how long the step has had no row, by the monotonic clock.
    """
    if step.forget_us is None or horizon == BEFORE_ALL:
        return {}

    checkpoints = (checkpoint for history in histories.values() for checkpoint in history.checkpoints)
    frozen_us = max((checkpoint.row_us for checkpoint in checkpoints if checkpoint.first < horizon), default=BEFORE_ALL)
    passed_us = min(horizon, frozen_us + quiet_us)

    ends = {}
    for key, history in histories.items():
        if history.resume is not None or not history.checkpoints:
            continue

        head = history.checkpoints[-1]
        awaits_idle_call = step.idle_us is not None and not head.is_idle
        end_us = max(head.row_us + step.forget_us, head.last) + 1
        if end_us <= passed_us and not awaits_idle_call and not head.is_live:
            ends[key] = end_us
    return ends
