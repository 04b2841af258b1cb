"""Read many JSON payloads of one shape as columns. No I/O.

A shape is the names, order and types of a payload's fields. A typed decoder checks them in one call. What each field is
for has been learned from the general decoder (`shape_learner.py`). What a string means is asked anew for every string.

Guarantees: the columns have exactly the readings that `decode.py` gives for each payload, or there are no columns.

Limits: a payload has at most PAYLOAD_BYTES_MAX, except for an array of such objects.
"""

import functools
import json
import re
from collections.abc import Callable, Hashable, Sequence
from operator import attrgetter
from typing import Annotated, Any, NamedTuple

import msgspec

from edgewater.protocol.reading_values import looks_like_id

from .decoded_items import READING_BYTES
from .json_fast_path import PAYLOAD_BYTES_MAX, ConvertedString

_EXACT_LIMIT = 1 << 53
"""From here on, the general decoder keeps the digits that a float would lose."""
_IS_EXACT = msgspec.Meta(gt=-_EXACT_LIMIT, lt=_EXACT_LIMIT)
_READING_NUMBER = Annotated[int, _IS_EXACT] | Annotated[float, _IS_EXACT] | bool
_UP_TO_QUOTE = rb'[^"]*+'
_ANY_STRING = _UP_TO_QUOTE + rb'"[^"]*+"'


class ShapePlan(NamedTuple):
    """What a rule does with a shape. A leaf is a number, boolean or string, and leaves are counted from 0 in order."""

    outline: Any
    """`float`, `str` or None for a value. For an object or a list, its type followed by (name, outline) pairs."""
    readings: tuple[tuple[str, int], ...]
    """The name and the leaf of each reading."""
    fields: tuple[tuple[str, int], ...]
    """The path and the leaf of each field that may give the time or the device."""


class ObjectColumns(NamedTuple):
    """Payloads or objects, with a column for each reading and for each field that gives a time or a device."""

    length: int
    fields: dict[str, list[Any]]
    readings: dict[str, list[float]]
    texts: dict[str, list[str]]
    bytes: int
    """The greatest size of one object's readings in a batch."""


class _Leaf(NamedTuple):
    get: Callable[[Any], Any]
    is_string: bool


class JsonShape:
    """Raise ValueError if msgspec cannot match a name of the plan.

    Attributes:
        decode: Returns an object for `read_columns()`. It raises one of DECODE_ERRORS for a payload of another shape.
        has_strings: Whether a reading comes from a string.
    """

    def __init__(self, plan: ShapePlan, convert_string: Callable[[str], ConvertedString]) -> None:
        self._convert_string = convert_string
        self._reading_leaves = {leaf for _, leaf in plan.readings}
        self._leaves: list[_Leaf] = []
        self._string_patterns: list[bytes] = []
        self._type = self._define_type(plan.outline, "")
        self.decode = msgspec.json.Decoder(self._type).decode

        self._is_plain_value = plan.outline is float
        self._readings = [(name, self._leaves[leaf]) for name, leaf in plan.readings]
        self._fields = [(path, self._leaves[leaf]) for path, leaf in plan.fields]
        self._bytes = sum(READING_BYTES + len(name.encode()) for name, _ in plan.readings)
        self.has_strings = any(leaf.is_string for _, leaf in self._readings)

        # The decoder takes the fields in any order, but the rows of a message are in the order of its fields.
        self._match_order = None
        if len(plan.readings) > 1:
            self._match_order = re.compile(b"(?:%b)*+%b" % (b"".join(self._string_patterns), _UP_TO_QUOTE)).fullmatch

    def _define_type(self, outline: Any, path: str) -> Any:
        """Return the type for the value at the attribute `path`, and note its leaves and strings."""
        if outline is None:
            return None
        if outline is str or outline is float:
            is_reading = len(self._leaves) in self._reading_leaves
            self._leaves.append(_Leaf(attrgetter(path[1:]), outline is str))
            if outline is str:
                self._string_patterns.append(_ANY_STRING)
                return str
            return _READING_NUMBER if is_reading else int | float | bool

        container, *members = outline
        fields = []
        names = {}
        for index, (name, inner) in enumerate(members):
            attribute = f"f{index}"
            if container is dict:
                names[attribute] = name
                self._string_patterns.append(_UP_TO_QUOTE + _build_name_pattern(name))
            fields.append((attribute, self._define_type(inner, f"{path}.{attribute}")))
        return msgspec.defstruct(
            "Shape", fields, rename=names, array_like=container is list, forbid_unknown_fields=True, gc=False
        )

    @functools.cached_property
    def decode_array(self) -> Callable[[bytes], list[Any]]:
        """Like `decode`, for an array of such objects."""
        return msgspec.json.Decoder(list[self._type]).decode  # type: ignore[name-defined]

    def read_columns(self, objects: Sequence[Any], text: bytes) -> ObjectColumns | None:
        """Return the columns of the objects that were decoded from `text`, or None unless they are all of one kind.

        `text` is an array, or the payloads with spaces between them.
        """
        if not self._has_usual_spelling(text, len(objects)):
            return None

        numbers: dict[str, list[Any]] = {}
        texts: dict[str, list[Any]] = {}
        size = self._bytes
        for name, leaf in self._readings:
            column = [*objects] if self._is_plain_value else [*map(leaf.get, objects)]
            if not leaf.is_string:
                numbers[name] = column
                continue

            strings = [*{*column}]
            their_numbers, their_texts = zip(*map(self._convert_string, strings), strict=True)
            missing = (their_numbers.count(None), their_texts.count(None))
            if 0 not in missing or not {*missing} <= {0, len(strings)}:
                return None  # A string stands for nothing, or only some stand for numbers or for texts.
            if None not in their_numbers:
                numbers[name] = _translate(column, strings, their_numbers)
            if None not in their_texts:
                texts[name] = _translate(column, strings, their_texts)
                size += READING_BYTES + len(name.encode()) + max(map(len, map(str.encode, their_texts)))

        fields = {path: [*map(leaf.get, objects)] for path, leaf in self._fields}
        return ObjectColumns(len(objects), fields, numbers, texts, size)

    def classify(self, decoded: Any, payload: bytes) -> Hashable:
        """Return the kind of a payload, which tells what its strings stand for, or None if it cannot be in columns."""
        if len(payload) > PAYLOAD_BYTES_MAX or not self._has_usual_spelling(payload, 1):
            return None

        kind = []
        for _, leaf in self._readings:
            if leaf.is_string:
                number, text = self._convert_string(leaf.get(decoded))
                kind.append((number is None, text is None))
        return tuple(kind)

    def _has_usual_spelling(self, text: bytes, count: int) -> bool:
        """Check what the typed decoder cannot see in the text of `count` values."""
        if self._is_plain_value:
            # JSON takes the id `12E4` for a number.
            return b"e" not in text.lower() or not any(map(looks_like_id, text.decode().split()))

        # No object of this shape has fewer quotes. More could mean a field that is there twice.
        if text.count(b'"') != 2 * len(self._string_patterns) * count:
            return False
        return self._match_order is None or self._match_order(text) is not None


def _build_name_pattern(name: str) -> bytes:
    spellings = {json.dumps(name).encode(), json.dumps(name, ensure_ascii=False).encode()}
    return b"(?:%b)" % b"|".join(map(re.escape, spellings))


def _translate(column: list[str], strings: list[str], meanings: Sequence[Any]) -> list[Any]:
    if strings == [*meanings]:
        return column
    meaning_of = dict(zip(strings, meanings, strict=True))
    return [meaning_of[string] for string in column]
