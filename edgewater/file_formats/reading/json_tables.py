"""Find the rows in a JSON value.

A value that has a time of its own is one row, and the lists in it become numbered fields. Otherwise the rows are
somewhere inside it: a list of records, lists of equal length, pairs of a time and a value, or an object whose keys are
times. Several such tables are read together if they have the same name for the time.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import takewhile
from typing import Any, NamedTuple

from .cell_kinds import classify_cell, is_time_name

Record = dict[str, Any]

_UNNAMED = "\0value"
"""The field of a value that has no key of its own, until it is named after its table."""
_FIELD_ITEMS_MAX = 64
"""A longer list is a table, whether or not its items have times."""
_DATE = re.compile(
    r"\d{4}[-/.]\d\d?[-/.]\d|\d{4}-[01]\d$|\d\d?[-/.]\d\d?[-/.](\d{4}|\d\d,? \d\d?:)|\d{8}[T:]\d\d|/Date\("
    r"|(\w+,? ){0,2}\d\d?,?[ -](\w+[ -])?\d{4},? \d\d?:\d\d"
)
_NUMERIC_TIME = re.compile(r"1\d{9}(\d{3}){0,3}(\.\d+)?|(19|20)\d\d[01]\d[0-3]\d(\d\d){0,3}")
_SHORT_TIME_NAME = re.compile(r"t|dt|x|at|index|start|end|from|.*unix.*", re.IGNORECASE)
_LABEL_NAME = re.compile(r"(.*[_ ])?(id|name|key|label|channel|index|number|no|serial|phase|port)|.*Id")
_GENERIC_NAME = re.compile(
    r"values?|data(_?points)?|points?(list)?|rows|series|results?|readings|samples|", re.IGNORECASE
)


class _Table(NamedTuple):
    """The rows found at `path`. `time` is the field with their times, or "" if none was recognized."""

    path: tuple[str, ...]
    rows: list[Record]
    time: str


def extract_json_rows(value: Any, *, is_only: bool = False) -> list[Record]:
    """Return the rows in a JSON value. `is_only` says that it has no siblings from which it must be told apart."""
    if isinstance(value, list):
        if value and all(isinstance(item, dict) for item in value):
            return _rows_of_items(value, is_only=len(value) == 1 and is_only)
        return [{f"column {number}": member for number, member in enumerate(value, start=1)}]
    if not isinstance(value, dict):
        return []
    if not any(map(_is_container, value.values())) and not _is_time("", next(iter(value), None)):
        return [value]

    tables = list(_find_tables(value, (), is_only=is_only))
    if not tables:
        return [value]
    main = max(tables, key=lambda table: (bool(table.time), len(table.rows)))
    if _time_field(value) and _is_part_of_record(main, value, is_only=is_only):
        return [value]

    tables = [table for table in tables if table.time == main.time] if main.time else [main]
    # The fields around one of several tables do not apply to the others.
    shared = _shared_path(tables)
    has_names = isinstance(value.get("columns"), list) and is_only
    context = {} if has_names else _context(value, shared, with_labels=not is_only)
    return [{**context, **row} for row in _join(tables)]


def _rows_of_items(items: list[Record], *, is_only: bool) -> list[Record]:
    """Return the rows of a list of objects. Among series of timed records, a series without records gives no rows."""
    parts = [extract_json_rows(item, is_only=is_only) for item in items]
    series = next((item for item, rows in zip(items, parts, strict=True) if _is_series(item, rows)), None)
    if series is not None:
        parts = [
            rows
            for item, rows in zip(items, parts, strict=True)
            if item.keys() != series.keys() or any(map(_time_field, rows))
        ]
    return [row for rows in parts for row in rows]


def _is_series(item: Record, rows: list[Record]) -> bool:
    return bool(rows and rows[0] is not item and _time_field(rows[0]) and not _time_field(item))


def flatten_json(value: Record, prefix: str = "") -> dict[str, str]:
    """Flatten {"boiler": {"temp": "61.5"}} to {"boiler.temp": "61.5"}."""
    flat: dict[str, str] = {}
    for key, member in value.items():
        name = prefix + key
        if isinstance(member, str):
            flat[name] = member
        elif isinstance(member, dict):
            flat.update(flatten_json(member, name + "."))
        elif isinstance(member, list):
            flat.update(flatten_json({str(index): item for index, item in enumerate(member)}, name + "."))
        else:
            flat[name] = "" if member is None else str(member).lower()
    return flat


def _is_container(member: Any) -> bool:
    return isinstance(member, (list, dict))


def _is_time(key: str, member: Any) -> bool:
    """Return True for a date, and for a number that could be a time unless its key says otherwise."""
    if not isinstance(member, str):
        return False
    if _DATE.match(member):
        return True
    return bool(_NUMERIC_TIME.fullmatch(member) and (not key or is_time_name(key) or _SHORT_TIME_NAME.fullmatch(key)))


def _time_field(record: Record) -> str:
    """Return the first key that has a time, itself or in an object below it, or ""."""
    return next(
        (key for key, member in record.items() if _is_time(key, member)),
        next((key for key, member in record.items() if isinstance(member, dict) and _time_field(member)), ""),
    )


def _is_label(key: str, member: Any) -> bool:
    return isinstance(member, str) and (classify_cell(member) == "word" or _LABEL_NAME.fullmatch(key) is not None)


def _is_part_of_record(table: _Table, record: Record, *, is_only: bool) -> bool:
    """Return True if the items of a table in a record that has a time are fields of that record, and not rows."""
    if len(table.rows) > _FIELD_ITEMS_MAX:
        return False
    beside = [member for key, member in record.items() if _is_container(member) and key not in table.path[:1]]
    first = table.rows[0]
    if table.time:
        # An uplink of a LoRaWAN device, for example, lists the time at which each gateway received it.
        return len(table.path) > 1 and bool(beside) and not is_only
    if any(key == "t" or is_time_name(key) for key in first):
        return False
    has_labels = len(table.rows) == 1 or any(_is_label(key, member) for key, member in first.items())
    return len(table.path) > 1 or bool(beside and table.path) or not has_labels


def _context(record: Record, path: tuple[str, ...], *, with_labels: bool) -> Record:
    """Return the plain fields of the objects around a table, and the labels in the objects beside it."""
    context = {key: member for key, member in record.items() if not _is_container(member) and not _is_time("", key)}
    for key, member in record.items():
        if isinstance(member, dict) and key in path[:1]:
            context |= _context(member, path[1:], with_labels=with_labels)
        elif isinstance(member, dict) and with_labels and not _is_time("", key):
            labels = {name: cell for name, cell in member.items() if _is_label(name, cell) and not _is_time("", name)}
            context |= {f"{key}.{name}": cell for name, cell in labels.items()}
    return context


def _find_tables(record: Record, path: tuple[str, ...], *, is_only: bool) -> Iterator[_Table]:
    own = _keyed_rows(record, is_only=is_only) or _parallel_rows(record)
    if own:
        yield _Table(path, own, _time_field(own[0]))
        if _time_field(own[0]):
            return
    for key, member in record.items():
        if isinstance(member, dict):
            yield from _find_tables(member, (*path, key), is_only=is_only)
        elif isinstance(member, list) and (rows := _listed_rows(member, record, is_only=is_only)):
            yield _Table((*path, key), rows, _time_field(rows[0]))


def _listed_rows(items: list[Any], parent: Record, *, is_only: bool) -> list[Record]:
    """Return the rows of a list of records, or of a list of lists whose names are beside it or that have a time."""
    if items and all(isinstance(item, dict) for item in items):
        return extract_json_rows(items, is_only=is_only)
    if not items or not all(isinstance(item, list) for item in items):
        return []
    names = _names(items[0], parent)
    rows = [dict(zip(names, item, strict=False)) for item in items] if names else []
    index = parent.get("index")
    if isinstance(index, list) and len(index) == len(rows) > 0 and _is_time("", index[0]):
        return [{"time": time, **row} for time, row in zip(index, rows, strict=True)]
    return rows


def _names(cells: list[Any], parent: Record) -> list[str]:
    for key, member in parent.items():
        if isinstance(member, list) and member and (key == "columns" or len(member) == len(cells)):
            names = [item.get("name", item.get("text")) if isinstance(item, dict) else item for item in member]
            if all(isinstance(name, str) and (key == "columns" or classify_cell(name) == "word") for name in names):
                return list(map(str, names))
    time = next((index for index, cell in enumerate(cells) if _is_time("", cell)), None)
    if time is None:
        return []
    column_names = [_UNNAMED if len(cells) == 2 else f"column {index + 1}" for index in range(len(cells))]
    column_names[time] = "time"
    return column_names


def _keyed_rows(record: Record, *, is_only: bool) -> list[Record]:
    """Return the rows of an object whose keys are times, or whose members are like records that have times."""
    if record and all(_is_time("", key) for key in record):
        rows = []
        for key, member in record.items():
            has_records = isinstance(member, dict) or (
                isinstance(member, list) and member and isinstance(member[0], dict)
            )
            inner = extract_json_rows(member) if has_records else [{_UNNAMED: member}]
            rows += [{"date" if "time" in row else "time": key, **row} for row in inner]
        return rows
    members = list(record.values())
    if not is_only or len(members) < 3 or not all(isinstance(member, dict) for member in members):
        return []
    time = next((key for key, member in members[0].items() if _is_time(key, member)), "")
    if not time or not all(_is_time(time, member.get(time)) for member in members):
        return []
    return [{"key": key, **member} for key, member in record.items()]


def _arrays(record: Record, prefix: str = "") -> Iterator[tuple[str, list[Any]]]:
    """Yield the lists of plain values in an object, in the objects below it, and in its lists of named series."""
    for key, member in record.items():
        if isinstance(member, dict):
            is_numbered = "0" in member and all(map(str.isdigit, member))  # This is how pandas writes a column.
            yield from (
                _arrays({key: list(member.values())}, prefix) if is_numbered else _arrays(member, f"{prefix}{key}.")
            )
        elif isinstance(member, list) and member and not any(map(_is_container, member)):
            yield prefix + key, member
        elif isinstance(member, list) and len(member) <= _FIELD_ITEMS_MAX:
            for number, item in enumerate(member):
                inner = dict(_arrays(item)) if isinstance(item, dict) else {}
                if len(inner) == 1:
                    label = next((cell for name, cell in item.items() if _is_label(name, cell)), number)
                    yield f"{prefix}{key}.{label}", next(iter(inner.values()))


def _parallel_rows(record: Record) -> list[Record]:
    """Return the rows of lists that have the same length, one list for each column."""
    if "columns" in record or not any(map(_is_container, record.values())):
        return []
    arrays = dict(_arrays(record))
    own = {key: array for key, array in arrays.items() if key in record}
    times = next((array for key, array in own.items() if _is_time(key, array[0])), None)
    if times is not None:
        own = {key: array for key, array in arrays.items() if len(array) == len(times)}
    if len(own) < 2 or len(set(map(len, own.values()))) > 1:
        return []
    return [dict(zip(own, row, strict=True)) for row in zip(*own.values(), strict=True)]


def _shared_path(tables: list[_Table]) -> tuple[str, ...]:
    levels = zip(*(table.path for table in tables), strict=False)
    return tuple(keys[0] for keys in takewhile(lambda keys: len(set(keys)) == 1, levels))


def _join(tables: list[_Table]) -> list[Record]:
    """Return the rows of the tables. The fields of several tables are named after them."""
    if len(tables) == 1:
        path, rows, _ = tables[0]
        if _UNNAMED not in rows[0]:
            return rows
        name = "value" if _GENERIC_NAME.fullmatch("".join(path[-1:])) else path[-1]
        return [{name if key == _UNNAMED else key: cell for key, cell in row.items()} for row in rows]
    shared = len(_shared_path(tables))
    joined = []
    for path, rows, time in tables:
        keys = [key for key in path[shared:] if not _GENERIC_NAME.fullmatch(key)] or [*path[-1:]]
        names = {time: time, _UNNAMED: ".".join(keys) or "value", "value": ".".join(keys) or "value"}
        joined += [{names.get(key) or ".".join([*keys, key]): cell for key, cell in row.items()} for row in rows]
    return joined
