"""A stateful step: a function that gets one row at a time, together with the state of that row's key.

This module checks what one call returns, and encodes states. `stream_jobs.engine.steps` decides which rows are given.

Limits: a key's state has at most STATE_BYTES_MAX bytes, or CODEC_BYTES_MAX with a codec.
"""

from __future__ import annotations

import copy
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.limits import KIB, MIB
from edgewater.protocol.time_units import us_to_datetime

from .step_watchdog import call_with_watchdog

__all__ = [
    "CODEC_BYTES_MAX",
    "ROW_KEY_COLUMN",
    "ROW_TS_COLUMN",
    "STATE_BYTES_MAX",
    "Codec",
    "Results",
    "Row",
    "StatefulStep",
    "build_results_table",
]

STATE_BYTES_MAX = 64 * KIB
CODEC_BYTES_MAX = 4 * MIB
ROW_TS_COLUMN = "row_ts"
"""The result column that holds the timestamp of the input row."""
ROW_KEY_COLUMN = "row_key"
"""The result column that holds the key as a JSON array, in results that override a key column."""
_CODEC_PREFIX = b"\xc1"
"""No MessagePack value starts with this byte."""
_PRIMITIVE_TYPES = frozenset({type(None), bool, int, float, str, bytes})
_SCALAR_TYPES = _PRIMITIVE_TYPES | {datetime}

Row = Mapping[str, Any]
Results = dict[str, list[dict[str, Any]]]
Codec = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]


@dataclass(frozen=True, slots=True)
class StatefulStep:
    """The definition of a stateful step.

    `key` names the key columns, and `state` is the initial state of a key. A key's state is reset after `forget_s`
    seconds without a row. `on_idle` is called `idle_us` after a key's last row. `codec` dumps and loads a state.
    """

    name: str
    stream: str
    tables: tuple[str, ...]
    function: Callable[[Row, Any], Any]
    key: tuple[str, ...]
    state: Any
    forget_s: float | None = None
    idle_us: int | None = None
    on_idle: Callable[[Row, Any], Any] | None = None
    codec: Codec | None = None

    def call(self, row: Row, state: Any, time_us: int, key: str, *, is_idle: bool = False) -> tuple[Any, Results]:
        """Call the function, or the idle function. Return the new state, and the results by table.

        `key` is the key's name. Raise RejectError if the call fails, which may leave `state` half changed.
        The error's cause is the exception whose traceback goes into the dead letter.
        """
        function = self.on_idle if is_idle and self.on_idle is not None else self.function
        try:
            result = call_with_watchdog(function, {**row}, state)
            results = {} if result is None else self._normalize_result(result, row, us_to_datetime(time_us), key)
            return self._normalize_state(state) if self.codec is None else state, results
        except (Exception, SystemExit) as error:
            raise RejectError(_format_step_error(self, error)) from error

    def copy_state(self, state: Any) -> Any:
        if self.codec is None and _SCALAR_TYPES.issuperset(map(type, state.values())):
            return dict(state)
        return copy.deepcopy(state)

    def encode_state(self, state: Any) -> bytes:
        """Raise RejectError if the codec fails, or the state is too large."""
        if self.codec is None:
            return msgspec.msgpack.encode(state)
        try:
            encoded = call_with_watchdog(self.codec[0], state)
            if not isinstance(encoded, (bytes, bytearray, memoryview)):
                raise RejectError(f"the codec returned {type(encoded).__name__}; return bytes")
            if len(encoded) > CODEC_BYTES_MAX:
                raise LimitError("bytes of a key's state", len(encoded), CODEC_BYTES_MAX, "keep a smaller object")
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
            raise RejectError(_format_step_error(self, error)) from None
        return _CODEC_PREFIX + encoded

    def decode_state(self, encoded: bytes | None) -> Any:
        """Return a stored state, or the initial one for None. Raise RejectError if it cannot be read.

        New fields get their initial values, and removed fields are dropped.
        """
        if encoded is None:
            return self.copy_state(self.state)
        if not encoded.startswith(_CODEC_PREFIX) and isinstance(self.state, dict):
            stored = msgspec.msgpack.decode(encoded)
            if stored.keys() == self.state.keys():
                return stored
            return self.copy_state(self.state) | {name: stored[name] for name in stored.keys() & self.state.keys()}
        advice = (
            "restore the earlier codec=, or give the step another table to start again from the rows in the lake; "
            "`edgewater jobs rerun` helps only if retention has frozen none of its results"
        )
        if self.codec is None or not encoded.startswith(_CODEC_PREFIX):
            raise RejectError(f"step {self.name} has stored its state in another form; {advice}")
        try:
            return call_with_watchdog(self.codec[1], encoded[len(_CODEC_PREFIX) :])
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
            raise RejectError(f"{_format_step_error(self, error)} when loading a state; {advice}") from None

    def _normalize_result(self, result: Any, row: Row, time: datetime, key: str) -> Results:
        """Convert the function's return value to lists of rows by table. Raise RejectError if it has the wrong form."""
        tables = self.tables
        by_table = {tables[0]: result} if len(tables) == 1 else result
        if not isinstance(by_table, Mapping) or not by_table.keys() <= {*tables}:
            raise RejectError(
                f"it returned {quote_value(result)}; return a mapping with any of {', '.join(tables)}, or None"
            )
        key_columns = {name: row[name] for name in self.key}
        results = Results()
        for table, rows in by_table.items():
            items = [rows] if isinstance(rows, Mapping) else rows
            if not isinstance(items, Sequence) or not all(isinstance(item, Mapping) for item in items):
                raise RejectError(
                    f"it returned {quote_value(rows)} for {table}; return a dict column -> value, or a list"
                )
            results[table] = []
            for item in items:
                full = {"ts": time, **key_columns, **item, ROW_TS_COLUMN: time}
                full.pop(ROW_KEY_COLUMN, None)
                if any(name in item and item[name] != value for name, value in key_columns.items()):
                    full[ROW_KEY_COLUMN] = key
                results[table].append(full)
        return results

    def _normalize_state(self, state: dict[str, Any]) -> dict[str, Any]:
        """Return `state` as it would be after a restart (tuples become lists), so that results never depend on one.

        Raise RejectError if the state has other fields than declared, cannot be stored, or is too large.
        """
        if state.keys() != self.state.keys():
            mismatch = min(state.keys() ^ self.state.keys())
            raise RejectError(f"state has no field {quote_value(mismatch)}; it declares {', '.join(self.state)}")
        encoded = msgspec.msgpack.encode(state)
        if len(encoded) > STATE_BYTES_MAX:
            raise LimitError(
                "bytes of a key's state", len(encoded), STATE_BYTES_MAX, "keep less state: a sum, not the rows"
            )
        is_flat = _PRIMITIVE_TYPES.issuperset(map(type, state.values())) or _check_values(state)
        return state if is_flat else msgspec.msgpack.decode(encoded)


def build_results_table(results: Sequence[Row]) -> pa.Table:
    """Build a table from result rows, with every column that has a value in at least one of them."""
    names = dict.fromkeys(name for row in results for name in row)
    rows = pa.table({name: [row.get(name) for row in results] for name in names})
    return rows.select([column.name for column in rows.schema if not pa.types.is_null(column.type)])


def _check_values(state: Mapping[str, Any]) -> bool:
    """Return True if `state` has no nested values. Raise RejectError if a value would not survive being stored."""
    is_flat = True
    for name, value in state.items():
        pending = [value]
        while pending:
            item = pending.pop()
            if isinstance(item, (list, tuple, dict)):
                pending += [*item, *item.values()] if isinstance(item, dict) else item
                is_flat = False
            elif type(item) not in _SCALAR_TYPES or (type(item) is datetime and item.tzinfo is None):
                kind = "time without a zone" if type(item) is datetime else type(item).__name__
                raise RejectError(
                    f"state[{name!r}] has a {kind}, which cannot be stored; use numbers, strings, times with a zone, "
                    "lists and dicts"
                )
    return is_flat


def _format_step_error(step: StatefulStep, error: BaseException) -> str:
    """Return a message like `step hot: KeyError: 'x' (alarms.py:9)`."""
    if isinstance(error, RejectError):
        return f"step {step.name}: {error}"
    code = getattr(step.function, "__code__", None)
    file = "" if code is None else code.co_filename
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == file]
    location = f" ({file}:{lines[-1]})" if lines else ""
    return f"step {step.name}: {type(error).__name__}: {error}{location}"
