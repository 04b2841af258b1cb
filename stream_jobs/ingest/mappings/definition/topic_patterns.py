"""Match the topics of third-party devices against patterns, and build names from them with templates.

A pattern is an MQTT filter in which `#` may also come before other levels, where it matches any number of levels. For
example, `#/set` matches every topic that ends in `set`.

A template is text with placeholders: `{1}` (level 1, counted from 0), `{-1}` (the last level), `{1:}` or `{1:-1}`
(several levels, joined by "-"), `{field:a.b}` (a field of the payload), and `{key}` (see `decoding/items.py`).

Limits: MQTT allows 65,535 bytes in a topic, and a template has at most TEMPLATE_CHARACTERS_MAX characters.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from itertools import zip_longest

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import sanitize_device_name
from edgewater.text.plurals import count_of

TEMPLATE_CHARACTERS_MAX = 256
_FIELD_CHARACTERS_MAX = 16_384
"""Every item of a message may use the same field, so this limit keeps the work linear."""
KEY_FIELD = "{key}"
"""The path for which a FieldGetter returns the key of the item. No template can name a field so."""
_PART = re.compile(r"\{([^{}]*)\}")
_LEVELS = re.compile(r"(-?\d{1,3})?(:)?(-?\d{1,3})?\Z")
_LEVEL_FROM_END = re.compile(r"(?<=[{:])-\d+")

FieldGetter = Callable[[str], object]
"""Returns the value of the payload's field at a path, or None."""


@lru_cache(maxsize=1024)
def compile_pattern(text: str) -> re.Pattern[str]:
    """Compile a pattern to a regular expression for entire topics. Raise RejectError if it is invalid."""
    levels = text.split("/")
    if not text or any(("+" in level or "#" in level) and len(level) > 1 for level in levels):
        raise RejectError(f"topic {quote_value(text)}: + and # stand for whole levels, as in zigbee2mqtt/+ or tele/#")
    if levels.count("#") > 1:
        raise RejectError(f"topic {quote_value(text)}: only one # is allowed")

    regex = ""
    for position, level in enumerate(levels):
        is_last = position == len(levels) - 1
        if level == "#":
            # In MQTT, `a/#` also matches `a`. A `#` before other levels includes its own separator.
            if is_last and position:
                regex = regex.removesuffix("/") + "(?:/.*)?"
            else:
                regex += ".*" if is_last else "(?:.*/)?"
        else:
            regex += "[^/]*" if level == "+" else re.escape(level)
            if not is_last:
                regex += "/"
    return re.compile(regex, re.DOTALL)


def topic_matches(text: str, topic: str) -> bool:
    """Return True if pattern `text` matches the topic. As in MQTT, a leading wildcard does not match a `$` topic."""
    if topic.startswith("$") and text[:1] in ("+", "#"):
        return False
    return compile_pattern(text).fullmatch(topic) is not None


def find_common_filter(first: str, second: str) -> str:
    """Return the filter for the topics that match both MQTT filters, or "" if there are none."""
    if first.startswith("$") != second.startswith("$"):
        return ""

    first_levels, second_levels = first.split("/"), second.split("/")
    common: list[str] = []
    for position, (left, right) in enumerate(zip_longest(first_levels, second_levels)):
        if left == "#":
            return "/".join(common + second_levels[position:])
        if right == "#":
            return "/".join(common + first_levels[position:])
        if left is None or right is None or (left != right and "+" not in (left, right)):
            return ""
        common.append(right if left == "+" else left)
    return "/".join(common)


class NameTemplate:
    """Builds a name from levels of the topic and fields of the payload."""

    def __init__(self, text: str) -> None:
        """Raise RejectError if a `{...}` in `text` is neither topic levels nor a field."""
        if not 1 <= len(text) <= TEMPLATE_CHARACTERS_MAX:
            raise RejectError(f"template {quote_value(text)}: use 1 to {TEMPLATE_CHARACTERS_MAX} characters")
        self.text = text
        self.fields: tuple[str, ...] = ()
        self._parts: list[str | slice | int | tuple[str]] = []

        position = 0
        for match in _PART.finditer(text):
            self._add_literal(text[position : match.start()])
            self._add_placeholder(match.group(1))
            position = match.end()
        self._add_literal(text[position:])
        self._only_field = "".join(self.fields) if len(self._parts) == 1 else ""

    def _add_literal(self, text: str) -> None:
        if "{" in text or "}" in text:
            raise RejectError(f"template {quote_value(self.text)}: unmatched brace")
        if text:
            self._parts.append(text)

    def _add_placeholder(self, inside: str) -> None:
        if inside == "key" or (inside.startswith("field:") and inside != "field:"):
            path = KEY_FIELD if inside == "key" else inside.removeprefix("field:")
            self.fields += (path,)
            self._parts.append((path,))
            return

        match = _LEVELS.match(inside)
        if match is None or not inside or (match.group(1) is None and match.group(2) is None):
            raise RejectError(
                f"template {quote_value(self.text)}: {{{inside}}} is not {{1}} (a level of the topic, from 0), "
                "{1:} (several levels) or {field:a.b}"
            )

        first, colon, last = match.groups()
        if colon is None:
            self._parts.append(int(first))
        else:
            self._parts.append(slice(int(first) if first else None, int(last) if last else None))

    def shift_end(self, added_levels: int) -> NameTemplate:
        """Return the template that gives the same name for topics with `added_levels` more at their end.

        Raise RejectError if the number is negative, and the template needs a level that is then missing.
        """

        def shift_level(level: re.Match[str]) -> str:
            number = int(level[0]) - added_levels
            if number >= 0:
                raise RejectError(f"template {quote_value(self.text)}: shorter topics have no level {level[0]}")
            return str(number)

        def shift_placeholder(part: re.Match[str]) -> str:
            return _LEVEL_FROM_END.sub(shift_level, part[0]) if _LEVELS.match(part[1]) else part[0]

        return NameTemplate(_PART.sub(shift_placeholder, self.text))

    def fill(self, topic: str, field: FieldGetter) -> str:
        """Return the name. Raise RejectError if the topic lacks a level or the payload lacks a field that it needs."""
        if self._only_field:
            return self._format_field(self._only_field, field)

        name = ""
        levels = topic.split("/")
        for part in self._parts:
            if isinstance(part, str):
                name += part
            elif isinstance(part, int):
                if not -len(levels) <= part < len(levels):
                    raise RejectError(f"topic has {count_of(len(levels), 'level')}; {self.text} asks for level {part}")
                name += levels[part]
            elif isinstance(part, slice):
                name += "-".join(levels[part])
            else:
                name += self._format_field(part[0], field)
        return name

    def uses_levels_from(self, first: int) -> bool:
        """Return True if the name can have a level of the topic whose index is at least `first`."""
        for part in self._parts:
            if isinstance(part, int) and not 0 <= part < first:
                return True
            if isinstance(part, slice) and (part.stop is None or not 0 <= part.stop <= first):
                return True
        return False

    def select_levels(self, topic: str) -> str:
        """Return the part of the topic that is the name, with its slashes, or "" if the name is anything else."""
        levels = topic.split("/")
        match self._parts:
            case [int(level)] if -len(levels) <= level < len(levels):
                return levels[level]
            case [slice() as several]:
                return "/".join(levels[several])
        return ""

    @staticmethod
    def _format_field(path: str, field: FieldGetter) -> str:
        value = field(path)
        if type(value) is str and len(value) <= _FIELD_CHARACTERS_MAX:
            return value
        if value is None:
            raise RejectError(f"the message has no field {path}, or it is null; a name needs text or a whole number")
        if isinstance(value, bool) or not isinstance(value, (str, int)):
            raise RejectError(f"field {path} is {quote_value(value)}; a name needs text or a whole number there")
        text = str(value)
        if len(text) > _FIELD_CHARACTERS_MAX:
            raise RejectError(f"field {path} has {len(text)} characters; a name takes at most {_FIELD_CHARACTERS_MAX}")
        return text


def to_device_name(text: str) -> str:
    """Convert `text` to a valid device name. Raise RejectError if it is empty."""
    if not text:
        raise RejectError("the device's name is empty; see the mapping's `device`")
    return sanitize_device_name(text)
