"""Count the calls in which a function returns each type for each column or reading, so that a trial can compare them.

A count's key is `stream name type`, such as `readings co2 number`. Only the name can contain spaces.

Limits: at most TYPE_COUNTS_MAX keys are counted. Further columns and readings are not compared.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

TYPE_COUNTS_MAX = 1024

# Integers are widened, so they are the same type as floats.
_TYPE_NAMES = {"int64": "number", "float64": "number", "string": "text", "bool": "boolean"}


class TypeCounter:
    """Counts calls in a function's process between two of its reports."""

    def __init__(self) -> None:
        self._calls: dict[tuple[str, str, str], int] = {}

    def record_call(self, seen_types: Iterable[tuple[str, str, str]]) -> None:
        """Count one call, given the stream, the name and the column type of its values."""
        calls = self._calls
        for key in seen_types:
            if key in calls:
                calls[key] += 1
            elif len(calls) < TYPE_COUNTS_MAX:
                calls[key] = 1

    def pop_counts(self) -> dict[str, int]:
        """Return the counts since the last call of this method."""
        counts: dict[str, int] = {}
        for (stream, name, column_type), calls in self._calls.items():
            key = f"{stream} {name} {_TYPE_NAMES.get(column_type, column_type)}"
            counts[key] = counts.get(key, 0) + calls
        self._calls = {}
        return counts


def add_type_counts(counts: Mapping[str, int], other: Mapping[str, int], sign: int = 1) -> dict[str, int]:
    """Return the sum, or with a `sign` of -1 the difference, without the keys whose count is 0."""
    total = dict(counts)
    for key, calls in other.items():
        if key in total or len(total) < TYPE_COUNTS_MAX:
            total[key] = total.get(key, 0) + sign * calls
    return {key: calls for key, calls in total.items() if calls}


def group_by_column(counts: Mapping[str, int]) -> dict[tuple[str, str], dict[str, int]]:
    """Return the calls by type for each stream and name."""
    columns: dict[tuple[str, str], dict[str, int]] = {}
    for key, calls in counts.items():
        column, _, type_name = key.rpartition(" ")
        stream, _, name = column.partition(" ")
        columns.setdefault((stream, name), {})[type_name] = calls
    return columns
