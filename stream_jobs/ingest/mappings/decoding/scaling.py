"""Apply a mapping's `scale` and `offset` to its readings. No I/O.

The arithmetic is decimal, so that 3 with a scale of 0.1 is stored as 0.3 and not as 0.30000000000000004.
"""

import math
from collections.abc import Collection, Sequence
from collections.abc import Mapping as Map
from decimal import Context, Decimal
from fnmatch import fnmatchcase

from edgewater.errors import RejectError, quote_value
from edgewater.limits import MIB
from edgewater.system.cache_budget import ENTRY_BYTES, CacheBudget, measure_bytes

CACHED_BYTES_MAX = 32 * MIB
_ARITHMETIC = Context(prec=40)
"""The product of two floats has at most 34 digits."""


class ReadingScales:
    """The factors and offsets of a mapping. Their keys are names of readings, in which `*` stands for any text.

    A key without `*` may also be a field as the message has it.
    """

    def __init__(self, scales: Map[str, float], offsets: Map[str, float], new_names: Collection[str] = ()) -> None:
        """`new_names` are the names that the mapping gives to readings. Such a key means that reading, not a field."""
        self._new_names = frozenset(new_names)
        self._scales = scales
        self._offsets = offsets
        self._terms: dict[tuple[str, tuple[str, ...]], tuple[Decimal, Decimal] | None] = {}
        self._budget = CacheBudget(CACHED_BYTES_MAX, [self._terms])

    def apply(self, name: str, number: float, spellings: tuple[str, ...] = ()) -> float:
        """Return `number * scale + offset`. Raise RejectError if float64 cannot hold that.

        `spellings` are tried in order if no key matches the reading's name.
        """
        terms = self._get_terms(name, spellings)
        if terms is None:
            return number
        result = float(_ARITHMETIC.fma(Decimal(repr(number)), *terms))
        if math.isinf(result) and not math.isinf(number):
            raise RejectError(f"reading {quote_value(name)} is beyond what float64 can hold after its scale")
        return result

    def list_keys(self) -> list[str]:
        return sorted(self._scales.keys() | self._offsets.keys())

    def without(self, key: str) -> ReadingScales:
        scales = {name: number for name, number in self._scales.items() if name != key}
        offsets = {name: number for name, number in self._offsets.items() if name != key}
        return ReadingScales(scales, offsets, self._new_names)

    def _get_terms(self, name: str, spellings: tuple[str, ...]) -> tuple[Decimal, Decimal] | None:
        key = name, spellings
        try:
            return self._terms[key]
        except KeyError:
            terms = self._find_terms(name, spellings)

        if self._budget.admit():
            self._terms[key] = terms
            self._budget.charge(ENTRY_BYTES + measure_bytes(key) + measure_bytes(terms))
        return terms

    def _find_terms(self, name: str, spellings: tuple[str, ...]) -> tuple[Decimal, Decimal] | None:
        fields = [spelling for spelling in spellings if spelling not in self._new_names]
        scale = _find_number(self._scales, name, fields, 1)
        offset = _find_number(self._offsets, name, fields, 0)
        if scale == 1 and offset == 0:
            return None
        return Decimal(repr(scale)), Decimal(repr(offset))


def _find_number(numbers: Map[str, float], name: str, fields: Sequence[str], default: float) -> float:
    """Return the number for exactly this name, or else that of the first key that matches it, or else for a field."""
    if name in numbers:
        return numbers[name]
    for key, number in numbers.items():
        if _matches(key, name):
            return number
    for field in fields:
        if field in numbers:
            return numbers[field]
    return default


def _matches(key: str, name: str) -> bool:
    # Names often have brackets, as in `level[0]`, so only `*` is special.
    return fnmatchcase(name, key.replace("[", "[[]").replace("?", "[?]"))
