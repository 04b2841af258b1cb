"""The shape of a request, checked before it is decoded: lengths, counts, nulls, tags. Pure.

The decoder of the library makes an object for each element that a count promises, cuts texts that end early, and
copies the rest of the request for each group of tagged fields. So this walk comes first: it makes no objects.

**Bounds**: at most ELEMENTS_MAX elements (array items and tagged fields) in a request; the walk takes time in
proportion to them, whatever the request says.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass

from edgewater.errors import DecodeError

__all__ = ["ELEMENTS_MAX", "TAGGED_MAX", "Array", "Plan", "Tags", "Text", "check_shape", "joined"]

ELEMENTS_MAX = 50_000
"""Enough for a fetch of 20,000 partitions of as many topics."""
TAGGED_MAX = 16
"""Structures of one request that have tagged fields."""
_SHORT, _INT = struct.Struct(">h"), struct.Struct(">i")
_VARINT_BYTES_MAX = 5


@dataclass(frozen=True, slots=True)
class Text:
    """A string, or bytes when `wide`; compact lengths are varints that are one more."""

    wide: bool
    compact: bool
    nullable: bool


@dataclass(frozen=True, slots=True)
class Array:
    """Elements of one plan."""

    compact: bool
    nullable: bool
    element: Plan


@dataclass(frozen=True, slots=True)
class Tags:
    """Tagged fields."""


Plan = tuple["int | Text | Array | Tags", ...]
"""What follows what: a number of bytes, a text, an array, tagged fields."""


def joined(steps: Iterable[int | Text | Array | Tags]) -> Plan:
    """The plan of these steps, with neighbouring numbers of bytes in one."""
    plan: list[int | Text | Array | Tags] = []
    for step in steps:
        before = plan[-1] if plan else None
        if isinstance(step, int) and isinstance(before, int):
            plan[-1] = before + step
        else:
            plan.append(step)
    return tuple(plan)


def check_shape(plan: Plan, frame: memoryview, position: int) -> int:
    """DecodeError unless `frame` from `position` on holds what `plan` says, and not too much of it.

    Gives the position after the tagged fields that `plan` begins with, which belong to the header; or `position`.
    """
    walk = _Walk(frame)
    try:
        body = walk.go(plan[:1], position) if plan and isinstance(plan[0], Tags) else position
        walk.go(plan, position)
        return body
    except (struct.error, IndexError):
        raise DecodeError("request ends early") from None


class _Walk:
    def __init__(self, frame: memoryview) -> None:
        self._frame = frame
        self._elements = ELEMENTS_MAX
        self._tagged = TAGGED_MAX

    def go(self, plan: Plan, position: int) -> int:
        for step in plan:
            if isinstance(step, int):
                position = self._skip(step, position)
            elif isinstance(step, Text):
                size, position = self._size(step, position)
                position = self._skip(size, position)
            elif isinstance(step, Array):
                position = self._array(step, position)
            else:
                position = self._tags(position)
        return position

    def _skip(self, size: int, position: int) -> int:
        if size > len(self._frame) - position:
            raise DecodeError(f"request says {size} bytes follow where {len(self._frame) - position} do")
        return position + size

    def _count(self, elements: int) -> None:
        self._elements -= elements
        if self._elements < 0:
            raise DecodeError(f"request says it has more than {ELEMENTS_MAX} elements; ask for fewer at once")

    def _size(self, step: Text | Array, position: int) -> tuple[int, int]:
        """The number that begins a text or an array (0 for null), and the position after it."""
        if step.compact:
            size, position = self._varint(position)
            size -= 1
        elif isinstance(step, Text) and not step.wide:
            size, position = _SHORT.unpack_from(self._frame, position)[0], position + 2
        else:
            size, position = _INT.unpack_from(self._frame, position)[0], position + 4
        if size < -1 or (size == -1 and not step.nullable):
            raise DecodeError(f"request has a length of {size} where one of {0 - step.nullable} or more belongs")
        return max(0, size), position

    def _array(self, step: Array, position: int) -> int:
        count, position = self._size(step, position)
        self._count(count)
        if len(step.element) == 1 and isinstance(step.element[0], int):
            return self._skip(count * step.element[0], position)
        for _ in range(count):
            position = self.go(step.element, position)
        return position

    def _tags(self, position: int) -> int:
        count, position = self._varint(position)
        if not count:
            return position
        self._count(count)
        self._tagged -= 1
        if self._tagged < 0:
            raise DecodeError(f"request has tagged fields in more than {TAGGED_MAX} places")
        for _ in range(count):
            _, position = self._varint(position)
            size, position = self._varint(position)
            position = self._skip(size, position)
        return position

    def _varint(self, position: int) -> tuple[int, int]:
        value = 0
        for count in range(_VARINT_BYTES_MAX):
            byte = self._frame[position]
            position += 1
            value |= (byte & 0x7F) << (7 * count)
            if byte < 0x80:
                return value, position
        raise DecodeError("request has a number that does not end")
