"""Choose how many rows a step gets between two commits, so that a slow step stores results every few seconds.

Only the time in the user's function counts. A slow store or an outage is no reason for smaller commits.
"""

import threading

FIRST_ROWS = 100
TARGET_S = 2.0
_GROWTH_MAX = 32
_COMPARABLE_RATIO = 1.5
"""The times of two sizes that are closer than this differ mostly by noise."""
_LONG_CALL_S = 50.0
"""No call is made longer by more than this on purpose, since the default `step_timeout_s` is 120 s."""


class _FunctionTime(threading.local):
    seconds = 0.0


function_time = _FunctionTime()
"""The total time that the current thread has spent in the functions of steps."""


class WorkSize:
    """Learns from earlier work that the function takes about `target_s` for `rows` rows.

    A function may have a fixed cost for each call, such as a request to a server. Fewer rows would not shorten such a
    call, so the target grows until that cost is a third of it.
    """

    def __init__(self) -> None:
        self.rows = FIRST_ROWS
        self._fixed_s: float | None = None
        self._reference: tuple[int, float] | None = None

    @property
    def target_s(self) -> float:
        fixed_s = self._fixed_s or 0.0
        return max(TARGET_S, fixed_s + min(2 * fixed_s, _LONG_CALL_S))

    def record(self, rows: int, seconds: float, *, is_indivisible: bool = False) -> None:
        """Note the function's time for `rows` rows. `is_indivisible` says that it could not have been given fewer."""
        if not rows:
            return
        self._estimate_fixed_cost(rows, seconds)

        target_s = self.target_s
        fitting_rows = int(rows * target_s / max(seconds, target_s / _GROWTH_MAX))
        is_quick = seconds <= target_s
        self.rows = max(fitting_rows, self.rows if is_quick else 1)

        # Only a clearly different size shows which part of the time is fixed.
        needs_comparison = is_indivisible or (is_quick and self._fixed_s is None)
        if needs_comparison and seconds < _LONG_CALL_S:
            self.rows = max(self.rows, 2 * rows)

    def _estimate_fixed_cost(self, rows: int, seconds: float) -> None:
        if self._reference is not None:
            (few, few_s), (many, many_s) = sorted([self._reference, (rows, seconds)])
            if many < few * _COMPARABLE_RATIO:
                return
            row_s = (many_s - few_s) / (many - few)
            has_speed_changed = few_s > many_s * _COMPARABLE_RATIO
            self._fixed_s = None if has_speed_changed else min(max(0.0, few_s - few * row_s), many_s)
        self._reference = rows, seconds
