"""Steps with a memory: a function that gets one row and what it remembers of the row's key.

    @job.step(stream="readings", table="peaks", key=("device", "name"), state={"highest": None})
    def peaks(row, state):
        if state["highest"] is None or row["value"] > state["highest"]:
            state["highest"] = row["value"]
            return {"value": row["value"]}

Rows of a key come in the order of their time, those of one time by device, epoch, seq and row. One that comes late
takes its key back to where the memory was before it, and what came after it is computed again (`Memory.again`).

**Delivery**: pure; who calls it reads rows and keeps results. **Bounds**: STATE_BYTES_MAX a key, of EARLIER_MAX former
states of which a late row can go on.
"""

from __future__ import annotations

import copy
import re
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import msgspec
import pyarrow as pa

from edgewater.errors import LimitError, RejectError, quoted
from edgewater.limits import KIB

from .step_watchdog import watched

__all__ = [
    "EARLIER_MAX",
    "OF_ROW",
    "STATE_BYTES_MAX",
    "Found",
    "Key",
    "KeyedStep",
    "Memory",
    "Row",
    "seconds_of",
    "table_of",
]

STATE_BYTES_MAX = 64 * KIB
EARLIER_MAX = 8
OF_ROW = "row_ts"
"""The column of a result that has the time of the row that it was given for."""
_PLACE = ("device", "epoch", "seq", "row")
_PLAIN = frozenset({type(None), bool, int, float, str, bytes})
_SCALARS = _PLAIN | {datetime}
_EARLIER_S = 60.0
_UNITS = {
    "ms": 0.001,
    "s": 1,
    "sec": 1,
    "second": 1,
    "m": 60,
    "min": 60,
    "minute": 60,
    "h": 3600,
    "hour": 3600,
    "d": 86_400,
    "day": 86_400,
    "week": 604_800,
}
_DURATION = re.compile(r"(\d+(?:\.\d+)?)\s*(ms|s|[a-z]+?)s?", re.IGNORECASE)

Key = tuple[Any, ...]
Row = Mapping[str, Any]


def seconds_of(duration: str | timedelta) -> float:
    """`90 days` or a timedelta in seconds. RejectError."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    match = _DURATION.fullmatch(duration.strip())
    if match is None or match[2].lower() not in _UNITS:
        raise RejectError(f"{quoted(duration)} is no duration; write it like '90 days' or '10 min'")
    return float(match[1]) * _UNITS[match[2].lower()]


@dataclass(frozen=True, slots=True)
class KeyedStep:
    """A function with a memory: what it reads and writes, the columns of its key, the fields of a new key's state, and
    after how many seconds without a row a key's state begins anew."""

    name: str
    stream: str
    tables: tuple[str, ...]
    function: Callable[[Row, dict[str, Any]], Any]
    key: tuple[str, ...]
    state: Mapping[str, Any]
    forget_s: float | None = None


@dataclass(slots=True)
class _Entry:
    """What is remembered of a key: the place of its last row, its state, and states before (all rows up to a time)."""

    place: tuple[Any, ...]
    state: dict[str, Any]
    earlier: list[tuple[datetime, dict[str, Any]]] = field(default_factory=list)


@dataclass(slots=True)
class Found:
    """What came of some rows: table -> results; keys with a late row -> its time, and the rows that wait for them; and
    the rows that the function failed for, each with the error."""

    results: dict[str, list[dict[str, Any]]] = field(default_factory=dict)
    late: dict[Key, datetime] = field(default_factory=dict)
    waiting: list[Row] = field(default_factory=list)
    failures: list[tuple[Row, str]] = field(default_factory=list)

    def add(self, other: Found) -> None:
        """Take its results and failures too."""
        for table, rows in other.results.items():
            self.results.setdefault(table, []).extend(rows)
        self.failures += other.failures


def table_of(results: Sequence[Row]) -> pa.Table:
    """With every column that any of them has a value in."""
    names = dict.fromkeys(name for row in results for name in row)
    rows = pa.table({name: [row.get(name) for row in results] for name in names})
    return rows.select([each.name for each in rows.schema if not pa.types.is_null(each.type)])


class Memory:
    """Of one step. `stored` is what `changes` gave before; a key is taken from there when it gets a row."""

    def __init__(self, step: KeyedStep, stored: dict[str, bytes] | None = None) -> None:
        self.step = step
        self._stored = stored or {}
        self.entries: dict[Key, _Entry] = {}
        self.changed: set[Key] = set()

    def __len__(self) -> int:
        return len(self.entries) + len(self._stored)

    def _find(self, row: Row) -> tuple[Key, tuple[Any, ...], _Entry | None]:
        key = tuple([row[name] for name in self.step.key])
        if self._stored and key not in self.entries and (kept := self._stored.pop(_entry_name(key), None)):
            self.restore(key, kept)
        return key, (row["ts"], *[(row[name] is not None, row[name]) for name in _PLACE]), self.entries.get(key)

    def is_new(self, row: Row) -> bool:
        """Whether it comes behind all that its key has had."""
        _, place, entry = self._find(row)
        return row["ts"] is not None and (entry is None or place > entry.place)

    def feed(self, rows: Iterable[Row], found: Found) -> None:
        """Take `rows`, in the order of their places. A key with a late row gets none of them: see `again`."""
        for row in rows:
            if row["ts"] is None:
                continue
            key, place, entry = self._find(row)
            if key in found.late or (entry is not None and place <= entry.place):
                found.late[key] = min(found.late.get(key, row["ts"]), row["ts"])
                found.waiting.append(row)
            else:
                self._take(key, place, row, entry, found)

    def _take(self, key: Key, place: tuple[Any, ...], row: Row, entry: _Entry | None, found: Found) -> None:
        forget_s = self.step.forget_s
        if entry is None:
            entry = self.entries[key] = _Entry(place, self._new())
        elif place[0] > entry.place[0]:
            self._keep(entry)
            if forget_s is not None and (place[0] - entry.place[0]).total_seconds() > forget_s:
                entry.state = self._new()
        entry.place = place
        self.changed.add(key)
        before = _copied(entry.state)
        try:
            results = self._results(row, watched(self.step.function, row, entry.state))
            entry.state = self._as_stored(entry.state)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a user's function may raise anything
            entry.state = before
            found.failures.append((row, _told(self.step, error)))
        else:
            for table, given in results.items():
                if given:
                    found.results.setdefault(table, []).extend(given)

    def _new(self) -> dict[str, Any]:
        return _copied(self.step.state)

    @staticmethod
    def _keep(entry: _Entry) -> None:
        """Remember the state as it is behind all rows up to its time, now and then: fewer, the longer ago."""
        at = entry.place[0]
        if entry.earlier and (at - entry.earlier[-1][0]).total_seconds() < _EARLIER_S:
            return
        entry.earlier.append((at, _copied(entry.state)))
        if len(entry.earlier) > EARLIER_MAX:
            spans = [
                (after[0] - before[0]) / (at - before[0] + timedelta(seconds=1))
                for before, after in zip(entry.earlier[:-2], entry.earlier[2:], strict=True)
            ]
            del entry.earlier[1 + spans.index(min(spans))]

    def again(self, key: Key, late: datetime) -> datetime | None:
        """Take `key` back to before `late`; the time behind which its rows are to be fed again, None for all."""
        entry = self.entries.pop(key, None)
        earlier = [] if entry is None else [each for each in entry.earlier if each[0] < late]
        if not earlier:
            return None
        at, state = earlier[-1]
        # Nothing of that very time comes again, so its place is behind all of them.
        self.entries[key] = _Entry((at, (True, "\U0010ffff")), copy.deepcopy(state), earlier)
        return at

    def _results(self, row: Row, result: Any) -> dict[str, list[dict[str, Any]]]:
        """Table -> what the function gave for `row`. RejectError."""
        if result is None:
            return {}
        tables = self.step.tables
        by_table = {tables[0]: result} if len(tables) == 1 else result
        if not isinstance(by_table, Mapping) or not by_table.keys() <= {*tables}:
            raise RejectError(
                f"it returned {quoted(result)}; return a mapping with any of {', '.join(tables)}, or None"
            )
        own = {"ts": row["ts"], **{name: row[name] for name in self.step.key}}
        found = {}
        for table, rows in by_table.items():
            several = [rows] if isinstance(rows, Mapping) else rows
            if not isinstance(several, Sequence) or not all(isinstance(each, Mapping) for each in several):
                raise RejectError(f"it returned {quoted(rows)} for {table}; return a dict column -> value, or a list")
            found[table] = [{**own, **each, OF_ROW: row["ts"]} for each in several]
        return found

    def _as_stored(self, state: dict[str, Any]) -> dict[str, Any]:
        """As it would be after a restart, so that no result depends on one: tuples are lists. RejectError."""
        if state.keys() != self.step.state.keys():
            other = min(state.keys() ^ self.step.state.keys())
            raise RejectError(f"state has no field {quoted(other)}; it declares {', '.join(self.step.state)}")
        stored = msgspec.msgpack.encode(state)
        if len(stored) > STATE_BYTES_MAX:
            raise LimitError(
                "bytes of a key's state", len(stored), STATE_BYTES_MAX, "remember less: a sum, not the rows"
            )
        is_flat = _PLAIN.issuperset(map(type, state.values())) or _check_values(state)
        return state if is_flat else msgspec.msgpack.decode(stored)

    # Kept in the lake

    def changes(self) -> dict[str, bytes]:
        """What is to be stored since this was asked."""
        changed, self.changed = self.changed, set()
        return {_entry_name(key): self.kept(key) for key in changed}

    def kept(self, key: Key) -> bytes:
        """What is to be kept of a key."""
        entry = self.entries[key]
        return msgspec.msgpack.encode([entry.place, entry.state])

    def restore(self, key: Key, kept: bytes) -> None:
        """The inverse. Fields that the step has got since begin as declared, and those that it has no more go."""
        place, state = msgspec.msgpack.decode(kept)
        place = (place[0], *(tuple(each) for each in place[1:]))
        self.entries[key] = _Entry(place, {**self._new(), **{k: v for k, v in state.items() if k in self.step.state}})


def _entry_name(key: Key) -> str:
    return f"key {msgspec.json.encode(key).decode()}"


def _check_values(state: Mapping[str, Any]) -> bool:
    """Whether nothing in it is nested. RejectError: something would come back from the lake as something else."""
    is_flat = True
    for name, value in state.items():
        left = [value]
        while left:
            one = left.pop()
            if isinstance(one, (list, tuple, dict)):
                left += [*one, *one.values()] if isinstance(one, dict) else one
                is_flat = False
            elif type(one) not in _SCALARS or (type(one) is datetime and one.tzinfo is None):
                kind = "time without a zone" if type(one) is datetime else type(one).__name__
                raise RejectError(
                    f"state[{name!r}] has a {kind}, which cannot be remembered; use numbers, text, times with a zone, "
                    "lists and dicts"
                )
    return is_flat


def _copied(state: Mapping[str, Any]) -> dict[str, Any]:
    return dict(state) if _SCALARS.issuperset(map(type, state.values())) else copy.deepcopy(dict(state))


def _told(step: KeyedStep, error: BaseException) -> str:
    """`step hot: KeyError: 'x' (alarms.py:9)`."""
    if isinstance(error, RejectError):
        return f"step {step.name}: {error}"
    code = getattr(step.function, "__code__", None)
    file = "" if code is None else code.co_filename
    lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == file]
    place = f" ({file}:{lines[-1]})" if lines else ""
    return f"step {step.name}: {type(error).__name__}: {error}{place}"
