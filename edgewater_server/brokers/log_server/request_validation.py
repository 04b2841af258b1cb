"""Check the lengths, counts, nulls and tagged fields of a request before it is decoded.

kafka-python's decoder creates an object for each element that a count claims, silently shortens truncated strings, and
copies the rest of the request for each group of tagged fields. This check runs first and builds no objects, so a
malformed request is rejected cheaply.

Limits: a request has at most ELEMENTS_MAX elements (array items and tagged fields). The time for the check is
proportional to their number, whatever the request claims.
"""

import struct
from collections.abc import Iterable
from dataclasses import dataclass

from edgewater.errors import DecodeError

ELEMENTS_MAX = 50_000
"""Enough for a fetch of 20,000 partitions of as many topics."""
TAGGED_MAX = 16
"""The maximum number of structures with tagged fields in one request."""
_SHORT = struct.Struct(">h")
_INT = struct.Struct(">i")
_VARINT_BYTES_MAX = 5


@dataclass(frozen=True, slots=True)
class StringField:
    """A string field, or a bytes field if `wide`. A `compact` length is a varint holding the length plus one."""

    wide: bool
    compact: bool
    nullable: bool


@dataclass(frozen=True, slots=True)
class ArrayField:
    """An array whose elements all have the layout `element`."""

    compact: bool
    nullable: bool
    element: RequestLayout


@dataclass(frozen=True, slots=True)
class TaggedFields:
    """A group of tagged fields."""


RequestLayout = tuple["int | StringField | ArrayField | TaggedFields", ...]
"""The fields of a structure in wire order. An int stands for that many bytes of fixed-size fields."""


def merge_fixed_fields(steps: Iterable[int | StringField | ArrayField | TaggedFields]) -> RequestLayout:
    """Return `steps` as a layout in which adjacent fixed-size fields are merged."""
    layout: list[int | StringField | ArrayField | TaggedFields] = []
    for step in steps:
        previous = layout[-1] if layout else None
        if isinstance(step, int) and isinstance(previous, int):
            layout[-1] = previous + step
        else:
            layout.append(step)
    return tuple(layout)


def validate_layout(plan: RequestLayout, frame: memoryview, position: int) -> int:
    """Raise DecodeError unless `frame`, from `position` on, matches `plan` and stays within the limits.

    Return the position of the request body. That is `position`, unless `plan` starts with the header's tagged fields.
    """
    validator = _LayoutValidator(frame)
    try:
        body = validator.skip_fields(plan[:1], position) if plan and isinstance(plan[0], TaggedFields) else position
        validator.skip_fields(plan, position)
        return body
    except struct.error, IndexError:
        raise DecodeError("request ends early") from None


class _LayoutValidator:
    def __init__(self, frame: memoryview) -> None:
        self._frame = frame
        self._elements_left = ELEMENTS_MAX
        self._tagged_left = TAGGED_MAX

    def skip_fields(self, plan: RequestLayout, position: int) -> int:
        for step in plan:
            if isinstance(step, int):
                position = self._skip(step, position)
            elif isinstance(step, StringField):
                size, position = self._size(step, position)
                position = self._skip(size, position)
            elif isinstance(step, ArrayField):
                position = self._skip_array(step, position)
            else:
                position = self._skip_tagged_fields(position)
        return position

    def _skip(self, size: int, position: int) -> int:
        if size > len(self._frame) - position:
            raise DecodeError(f"request says {size} bytes follow where {len(self._frame) - position} do")
        return position + size

    def _count_elements(self, elements: int) -> None:
        self._elements_left -= elements
        if self._elements_left < 0:
            raise DecodeError(f"request says it has more than {ELEMENTS_MAX} elements; ask for fewer at once")

    def _size(self, step: StringField | ArrayField, position: int) -> tuple[int, int]:
        """Return the length prefix of a string or array (0 for null), and the position after it."""
        if step.compact:
            size, position = self._read_varint(position)
            size -= 1
        elif isinstance(step, StringField) and not step.wide:
            size = _SHORT.unpack_from(self._frame, position)[0]
            position = position + 2
        else:
            size = _INT.unpack_from(self._frame, position)[0]
            position = position + 4
        if size < -1 or (size == -1 and not step.nullable):
            raise DecodeError(f"request has a length of {size}; expected {0 - step.nullable} or more")
        return max(0, size), position

    def _skip_array(self, step: ArrayField, position: int) -> int:
        count, position = self._size(step, position)
        self._count_elements(count)
        if len(step.element) == 1 and isinstance(step.element[0], int):
            return self._skip(count * step.element[0], position)
        for _ in range(count):
            position = self.skip_fields(step.element, position)
        return position

    def _skip_tagged_fields(self, position: int) -> int:
        count, position = self._read_varint(position)
        if not count:
            return position
        self._count_elements(count)
        self._tagged_left -= 1
        if self._tagged_left < 0:
            raise DecodeError(f"request has tagged fields in more than {TAGGED_MAX} places")
        for _ in range(count):
            _, position = self._read_varint(position)
            size, position = self._read_varint(position)
            position = self._skip(size, position)
        return position

    def _read_varint(self, position: int) -> tuple[int, int]:
        value = 0
        for count in range(_VARINT_BYTES_MAX):
            byte = self._frame[position]
            position += 1
            value |= (byte & 0x7F) << (7 * count)
            if byte < 0x80:
                return value, position
        raise DecodeError("request has a varint that is too long")
