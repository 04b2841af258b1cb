"""Select, name and convert the values of a message, as a mapping's rule says. No I/O.

This stage is the same for every preset and format. An entry of `ignore`, `names`, `texts` or `scale` is first compared
with the reading's whole name, and then with the other spellings of its field (see `field_keys.py`).

Guarantees: each value becomes a reading, is dropped by the rule, or is listed in `LeftOut`.

Limits: DEPTH_MAX levels of nesting, READINGS_MAX readings, and FULL_NAME_BYTES_MAX in a name before it is shortened.
"""

import base64
import functools
import re
import sys
from collections.abc import Callable, Container
from typing import Any, NamedTuple

from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.limits import KIB
from edgewater.protocol.reading_values import (
    DecimalMark,
    check_text,
    convert_declared_string,
    convert_message_text,
    looks_like_id,
    to_reading_value,
)
from stream_jobs.ingest.mappings.definition.rules import MappingRule
from stream_jobs.ingest.mappings.vendors.vendor_records import VendorRecord

from .decoded_items import READING_BYTES
from .field_keys import FieldKeys, PlacedKeys
from .json_fast_path import ConvertedString, JsonFastPath
from .payloads import DEPTH_MAX, find_field
from .reading_names import NAME_BYTES_MAX, shorten_reading_name
from .spellings import TextFields, format_number
from .units import split_unit

READINGS_MAX = 50_000
FULL_NAME_BYTES_MAX = 16 * KIB
"""Every value of a message may have the same prefix, so this limit bounds the work of computing digests."""
_LEFT_OUT_MAX = 32_768
"""Sparkplug's arrays of booleans have eight values in a byte."""
_LEFT_OUT_CHARACTERS_MAX = 1024 * KIB
_TIME_TEXT_CHARACTERS_MAX = 256
_EXACT_INTEGER_MAX = 1 << 53
_FLOAT_MAX = sys.float_info.max
_FLOAT_MIN = -_FLOAT_MAX
_INTEGER = re.compile(r"[+-]?[0-9]+")
_MEASUREMENT = re.compile(r"-?(?:0|[1-9][0-9]{0,14})(?:\.[0-9]{1,30})?")
"""Most numbers in quotes look like this, and need no further check."""


class TopicRoute(NamedTuple):
    """The rule, device and reading name that follow from a topic. A name is "" if it depends on the payload."""

    rule: MappingRule
    device: str
    reading: str
    ignore: frozenset[str]
    keys: FieldKeys | None
    fast_path: JsonFastPath | None = None
    declares_strings: bool = False
    keeps_empty_texts: bool = True
    """False for separated text such as `21.5,,40`, which has no other way to leave a value out."""

    def convert_string(self, value: str) -> ConvertedString:
        """Return the reading that a string stands for. Raise RejectError if it cannot be one."""
        rule = self.rule
        bare = value
        if rule.units and (parts := split_unit(value))[1] in rule.units:
            bare = parts[0]
        elif self.declares_strings and value not in rule.values:
            return convert_declared_string(value, rule.decimal)
        elif not value.strip() and value not in rule.values and self.keeps_empty_texts:
            return None, ""
        if bare in rule.values:
            return rule.values[bare], None
        # The comparison spares most words the slower match.
        if bare < "A" and _MEASUREMENT.fullmatch(bare) and rule.decimal is not DecimalMark.COMMA:
            return float(bare), None

        number, text = convert_message_text(bare, rule.decimal)
        if number is not None and abs(number) > _EXACT_INTEGER_MAX and _INTEGER.fullmatch(bare.strip()):
            return number, bare
        if bare is value or text is None:
            return number, text
        # With a unit, `007` is no id. A comma may have another meaning, so its text is kept whole.
        return number, None if looks_like_id(bare) else value


class LeftOut:
    """The values of one message that cannot be stored.

    A value's path is `INDEX:FIELD`: the index of its item, and the path of its field in the message. It does not
    depend on how readings are named, selected or scaled, so a corrected mapping finds the value again.

    Attributes:
        index: The index of the item that is being decoded.
        wanted: In a replay, the paths of the only values to decode. The others are stored already.
    """

    __slots__ = ("_characters", "index", "paths", "reasons", "wanted")

    def __init__(self, wanted: frozenset[str] | None = None) -> None:
        self.wanted = wanted
        self.index = 0
        self.paths: list[str] = []
        self.reasons: list[str] = []
        self._characters = 0

    def is_wanted(self, field: str) -> bool:
        return self.wanted is None or f"{self.index}:{field}" in self.wanted

    def add(self, field: str, reason: str) -> None:
        """Raise DecodeError if there are too many, so that the whole message becomes a dead letter."""
        self._characters += len(field)
        if len(self.paths) >= _LEFT_OUT_MAX or self._characters > _LEFT_OUT_CHARACTERS_MAX:
            raise DecodeError(f"more than {len(self.paths)} values cannot be readings: {reason}")
        self.paths.append(f"{self.index}:{field}")
        self.reasons.append(reason)

    def add_undecoded(self, rule: MappingRule, path: str) -> None:
        """Add an encoded payload, unless the rule ignores it. `fields` does not drop it, as it may hold those."""
        if path not in rule.ignore and path.rpartition(".")[2] not in rule.ignore and self.is_wanted(path):
            self.add(
                path,
                f"{path} was not decoded; give the sender a payload formatter or codec, or keep it as text with "
                f'names = {{ "{path}" = "raw" }}',
            )


class ReadingCollector:
    """Collects the readings of one item."""

    __slots__ = (
        "_ignore",
        "_is_enveloped",
        "_keys",
        "_left_out",
        "_names",
        "_place",
        "_prefix",
        "_root",
        "_route",
        "_rule",
        "bytes",
        "numbers",
        "texts",
    )

    def __init__(self, route: TopicRoute, left_out: LeftOut, prefix: str = "") -> None:
        self._route = route
        self._rule = route.rule
        self._names = route.rule.names
        self._ignore = route.ignore
        self._left_out = left_out
        self._prefix = prefix
        self.numbers: dict[str, float] = {}
        self.texts: dict[str, str] = {}
        self.bytes = 0

    def collect_item(self, item: Any, reading: Callable[[], str], places: tuple[str, ...] = ()) -> None:
        """Collect an object or plain value. `reading()` returns the name for a value that has none.

        `places` are the paths by which a user may refer to the item.
        """
        rule = self._rule
        if not isinstance(item, dict):
            # A plain value has no fields to select, unless plain values are what the preset is for.
            self._start(reading(), places, is_enveloped=rule.selects_plain_values)
            self._collect(item, self._root)
        elif type(item) is VendorRecord and rule.value:
            self._collect_record(item, reading())
        elif rule.value and (rule.value in item or rule.reading.fields or find_field(item, rule.value) is not None):
            self._collect_named_value(item, reading(), places)
        else:
            self._start("", places, is_enveloped=False)
            self._collect_fields(item)

    def keep_time_text(self, field: str, text: str) -> None:
        """Add an unreadable time as a text, unless the user ignores its field or another value has its name."""
        name = self._fit_name(self._prefix + self._names.get(field, field), field)
        is_ignored = field in self._rule.ignore[self._rule.preset_ignore_count :]
        if not (is_ignored or name in self.numbers or name in self.texts):
            # No time is this long, and the text must not cost the message its other values.
            self._add(name, None, text[:_TIME_TEXT_CHARACTERS_MAX].encode("utf-8", "backslashreplace").decode())

    def _start(self, root: str, places: tuple[str, ...], *, is_enveloped: bool) -> None:
        """Begin with values that are at `places` in the message, and whose names start with `root`."""
        self._root = root
        self._place = places[-1] if places else ""
        self._is_enveloped = is_enveloped
        self._keys: PlacedKeys | None = None if self._route.keys is None else self._route.keys.for_places(places)

    def _collect_fields(self, item: dict[str, Any]) -> None:
        if self._keys is None or not self._keys.fields:
            self._collect(item, "")
            return

        selected = {}
        for spellings in self._keys.fields:
            for path in spellings:
                if (value := find_field(item, path)) is not None:
                    selected[path] = value
                    break

        for path, value in selected.items():
            self._collect(value, path)

    def _collect_named_value(self, item: dict[str, Any], name: str, places: tuple[str, ...]) -> None:
        """Collect the field that `value` names, as in {"name": "flow", "value": 3} or a point of line protocol."""
        path = self._rule.value
        values = item[path] if path in item else find_field(item, path)
        if self._route.declares_strings and path == "fields":
            self._start(name, (item["name"], path), is_enveloped=True)
            self._collect(values, name)
            return

        place = places[0] if places else ""
        self._start(name, (path, f"{place}.{path}") if place else (path,), is_enveloped=True)
        self._collect(values, name)
        if values is None and path not in item:
            self._leave_out_other_values(item, place)
        if self._keys is not None:
            self._collect_outer_fields(self._keys, item, values, place)

    def _leave_out_other_values(self, item: dict[str, Any], place: str) -> None:
        """Keep the value of an item that has it in another field, as in {"name": "flow", "doubleValue": 3}."""
        rule = self._rule
        for key, value in item.items():
            path = _join(place, key)
            is_listed = not {key, path}.isdisjoint((*rule.ignore, *rule.fields))
            may_be_value = value is not None and key.lower().endswith("value")
            if may_be_value and not is_listed and self._left_out.is_wanted(path):
                self._left_out.add(
                    path,
                    f"the item has no field {quote_value(rule.value)}, but {quote_value(key)}; name that with `value`, "
                    "or list it in `ignore`",
                )

    def _collect_record(self, record: VendorRecord, name: str) -> None:
        path = self._rule.value
        values = record["value"]
        places = record.places
        if path != "value":
            values = find_field(record, path)
            if values is None:
                values = record.find_original(path)
            if not name and not isinstance(values, (dict, list)):
                name = path
            places = (path,)

        if not name or name == "time":
            self._ignore = _choose_ignored(self._ignore, self._rule, record)
        self._start(name, places, is_enveloped=True)
        self._collect(values, name)

        if self._keys is not None and not self._route.declares_strings:
            self._collect_outer_fields(self._keys, record.source, values, "", record.undecoded)
        if record.undecoded:
            for outer_path, text in record.undecoded.items():
                self._collect_undecoded(outer_path, text)

    def _collect_outer_fields(
        self, keys: PlacedKeys, envelope: Any, values: Any, place: str, skipped: Container[str] = ()
    ) -> None:
        """Collect what `fields` asks for from beside the values, such as the frame counter of a LoRaWAN uplink."""
        self._place = place
        for path in keys.outer_fields:
            if path not in skipped and find_field(values, path) is None:
                self._collect(find_field(envelope, path), _join(self._root, path))

    def _collect_undecoded(self, path: str, text: str) -> None:
        """Store an encoded payload as text if the rule asks for it."""
        name = self._names.get(path) or self._names.get(path.rpartition(".")[2])
        if name is None and path not in self._rule.fields:
            self._left_out.add_undecoded(self._rule, path)
        elif self._left_out.is_wanted(path):
            try:
                self._add(self._fit_name(self._prefix + (name or path), path), None, check_text(text))
            except RejectError as error:
                self._left_out.add(path, str(error))

    def _collect(self, value: Any, path: str, depth: int = 0) -> None:
        """Collect the value that is named `path` or, recursively, the values in it."""
        if value is None or path in self._ignore:
            return
        if type(value) is not float and isinstance(value, (dict, list)):
            if depth == DEPTH_MAX:
                raise DecodeError(f"field {quote_value(path)} is nested deeper than {DEPTH_MAX} levels")
            prefix = f"{path}." if path else ""
            for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                self._collect(item, f"{prefix}{key}", depth + 1)
            return

        new_name = self._names.get(path)
        if self._keys is not None and (self._is_enveloped or self._place):
            field = self._get_field(path)
            if not self._is_kept(self._keys, path, field):
                return
            if new_name is None and (new_field := self._keys.find_name(field)):
                new_name = _join(self._root, new_field)
        if self._left_out.wanted is not None and not self._left_out.is_wanted(self._locate(path)):
            return  # In a replay of left-out values, this one is stored already.

        name = full_name = self._prefix + (new_name or path)
        try:
            if not (name.isascii() and 0 < len(name) <= NAME_BYTES_MAX):
                name = self._fit_name(full_name, path)
            if self._rule.texts is not None and self._is_text(self._rule.texts, value, full_name, path):
                number: float | None = None
                text: str | None = self._convert_to_text(value)
            elif type(value) is float and _FLOAT_MIN <= value <= _FLOAT_MAX:
                number, text = value, None
            elif type(value) is int and -_EXACT_INTEGER_MAX <= value <= _EXACT_INTEGER_MAX:
                number, text = float(value), None
            else:
                number, text = self._convert(value, path, is_named=new_name is not None)
            if self._rule.scales is not None and number is not None:
                spellings = self._list_spellings(name, path) if self._root or self._place else (name, path)
                number = self._rule.scales.apply(full_name, number, spellings)
        except RejectError as error:
            self._left_out.add(self._locate(path), str(error))
            return
        self._add(name, number, text)

    def _is_kept(self, keys: PlacedKeys, path: str, field: str) -> bool:
        if self._is_enveloped:
            return keys.selects(path, field) and not keys.ignores(path, field)
        return not keys.ignores_inside(field)

    def _get_field(self, path: str) -> str:
        """Return the path of a value among the values that are being collected."""
        return path[len(self._root) + 1 :] if self._root else path

    def _locate(self, path: str) -> str:
        return _join(self._place, self._get_field(path))

    def _list_spellings(self, name: str, path: str) -> tuple[str, ...]:
        """Return the other ways in which `scale` and `texts` may refer to a reading."""
        field = self._get_field(path)
        places = self._keys.places if self._keys is not None and field else ()
        return (name, path, field or path, *(f"{place}.{field}" for place in places))

    @staticmethod
    def _fit_name(name: str, path: str) -> str:
        """Return the name to store. Raise RejectError if there is none."""
        try:
            size = len(name.encode())
        except UnicodeEncodeError:
            raise DecodeError(f"field {quote_value(path)} has a name that is not UTF-8 text") from None
        if not 1 <= size <= FULL_NAME_BYTES_MAX:
            raise DecodeError(
                f"field {quote_value(path)} has a name of {size} bytes, and 1 to {FULL_NAME_BYTES_MAX} are allowed; "
                "give it another with `names`"
            )
        return shorten_reading_name(name)

    def _convert(self, value: Any, path: str, *, is_named: bool) -> tuple[float | None, str | None]:
        """Return the number and the text that a value stands for. Raise RejectError if it cannot be a reading."""
        if isinstance(value, str):
            return self._route.convert_string(value)
        if type(value) is float:
            raise DecodeError(f"field {quote_value(path)} is beyond what float64 can hold")
        if type(value) is bytes:
            if not is_named:
                raise DecodeError(f"field {quote_value(path)} is binary; list it in `names` to keep it as base64")
            return None, check_text(base64.b64encode(value).decode()) or None

        reading = to_reading_value(value)
        if type(value) is int and reading.text is None:
            return reading.number, str(value)  # A float can hold it, but would print other digits.
        return reading

    def _is_text(self, texts: TextFields, value: Any, name: str, path: str) -> bool:
        """Return True if `texts` lists the value. Binary values and overflowed floats have no text to keep."""
        if type(value) is bytes or (type(value) is float and not _FLOAT_MIN <= value <= _FLOAT_MAX):
            return False
        return texts.covers(name, self._list_spellings(name, path))

    def _convert_to_text(self, value: str | float) -> str | None:
        if not isinstance(value, str):
            return format_number(value)
        if value.strip():
            return check_text(value)
        return "" if self._route.keeps_empty_texts else None

    def _add(self, name: str, number: float | None, text: str | None) -> None:
        if self.texts and self.texts.get(name) == "":  # Of two fields with one name, the empty one gives way.
            del self.texts[name]
        if name in self.numbers or name in self.texts:
            if text == "":
                return
            raise DecodeError(f"two fields become the reading {quote_value(name)}; rename one with `names`")
        if len(self.numbers) > READINGS_MAX:  # The caller checks the exact count. This stops early.
            raise DecodeError(describe_too_many_readings())

        size = READING_BYTES + len(name.encode())
        self.bytes += size
        if number is not None:
            self.numbers[name] = number
        if text is not None:
            self.texts[name] = text
            self.bytes += size + len(text.encode())


def _choose_ignored(ignored: frozenset[str], rule: MappingRule, record: VendorRecord) -> frozenset[str]:
    """Return the fields to skip. If a record's time is in the envelope, one of its values may be named `time` too."""
    if record.places and record.item is None and "time" not in rule.ignore:
        return _without_time(ignored)
    return ignored


@functools.cache
def _without_time(paths: frozenset[str]) -> frozenset[str]:
    return paths - {"time"}


def _join(first: str, second: str) -> str:
    return f"{first}.{second}" if first and second else first or second


def describe_too_many_readings() -> str:
    return f"more than {READINGS_MAX} readings in one message; name those wanted in `fields`"
