"""The `key=` steps and the stored step of the model test, and a plain loop that runs them."""

import copy
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, NamedTuple

Row = dict[str, Any]
Function = Callable[[Row, Any], Row | list[Row] | None]


def _get_number(row: Row) -> int:
    return 0 if row["value"] is None or math.isnan(row["value"]) else int(row["value"])


def fold(row: Row, state: Any) -> Row:
    """The result depends on every earlier row of the key, and on their order."""
    state["hash"] = (state["hash"] * 31 + _get_number(row) + 1) % 1_000_003
    return {"hash": state["hash"]}


def fold_some(row: Row, state: Any) -> list[Row]:
    result = fold(row, state)
    if _get_number(row) == 7:
        raise ValueError("this row must leave no trace in the state")
    return [result] * (_get_number(row) % 3)


def score(row: Row, _state: Any) -> list[Row]:
    """What the stored step does with each row of its batch."""
    number = _get_number(row)
    if number == 7:
        raise ValueError("this row must not take the rest of its batch with it")
    return [{"score": number, "arrived": row.get("received_at")}] * ((number + 1) % 3)


def count(_row: Row, state: Any) -> None:
    state["hash"] += 1


def close(_row: Row, state: Any) -> Row:
    rows, state["hash"] = state["hash"], 0
    return {"rows": rows}


def report(_row: Row, state: Any) -> Row:
    return {"last": state["hash"]}


class Step(NamedTuple):
    function: Function
    key: tuple[str, ...] = ("device",)
    on_idle: Function | None = None
    has_codec: bool = False
    forget: float | None = None
    """The time to live, as a multiple of the idle time."""


INITIAL_STATE = {"hash": 0}
FIRST_STEPS = {
    "fold": Step(fold),
    "fold with a codec": Step(fold_some, has_codec=True),
    "fold by name": Step(fold, ("name",)),
    "fold some": Step(fold_some, ("device", "name")),
    "sessions": Step(count, on_idle=close),
}
"""The steps that scenarios start with. The seeds of the sabotages depend on their number."""
FORGETTING_STEPS = {
    "fold and forget": Step(fold_some, ("device", "name"), forget=2),
    "fold and forget with a codec": Step(fold, ("device", "name"), has_codec=True, forget=1),
    "forget after the idle call": Step(fold, ("device", "name"), on_idle=report, forget=2),
    "forget before the idle call": Step(fold, on_idle=report, forget=0.5),
}
STEPS = (
    FIRST_STEPS | FORGETTING_STEPS | {"fold by device and name": Step(fold, ("device", "name")), "score": Step(score)}
)


def run_step(step: Step, idle: timedelta, rows: Iterable[Row], now: datetime) -> list[Row]:
    """Return the results of `step` for all `rows`."""
    by_key: dict[tuple[Any, ...], list[Row]] = {}
    for row in sorted(rows, key=lambda row: (row["ts"], row["device"], row.get("seq"))):
        by_key.setdefault(tuple(row[name] for name in step.key), []).append(row)
    results = []
    for values, key_rows in by_key.items():
        key, state = dict(zip(step.key, values, strict=True)), INITIAL_STATE
        for row, next_time in zip(key_rows, [*(row["ts"] for row in key_rows[1:]), now], strict=True):
            calls = [(step.function, row)]
            if step.on_idle is not None and next_time - row["ts"] > idle:
                calls.append((step.on_idle, {"ts": row["ts"] + idle}))
            for function, argument in calls:
                with suppress(ValueError):
                    returned = function(argument, changed := copy.deepcopy(state)) or []
                    state, times = changed, dict.fromkeys(("ts", "row_ts"), argument["ts"])
                    results += [key | times | item for item in (returned if isinstance(returned, list) else [returned])]
            if step.forget is not None and next_time - row["ts"] > idle * step.forget:
                state = INITIAL_STATE
    return results
