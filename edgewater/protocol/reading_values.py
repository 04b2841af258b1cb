"""Convert a sensor value to a reading: a number, a string, both, or nothing. Imports, mappings and functions share
this.

    None, NaN, blank string                 no reading
    71.5, Decimal, numpy scalars            the number
    True, on, yes / False, off, no          1 and 0; the words are case-insensitive
    "idle"                                  the string, unchanged
    "71.5"                                  the string, or the number if the caller sets `numbers_in_text`
    "007", "12E4"                           the same, but the string is kept beside the number, since it may be an id
    "45,5", "45.5 °C"                       the string, and in a message also the number
    "1,004.82", "1.004,82"                  the same
    "1,480", "1 480"                        the string, and also the number if a mapping declares its decimal mark
    an infinity                             only a string, since one such number would spoil every sum and mean
    a float32 such as 21.299999237          the number as its sender wrote it, 21.3
    12345678901234567891                    the nearest float64, plus the exact digits as a string
"""

from __future__ import annotations

import enum
import math
import operator
import re
import struct
from functools import lru_cache
from typing import Any, NamedTuple, SupportsFloat

from edgewater import limits
from edgewater.errors import LimitError, RejectError, quote_value

_EXACT_MAX = 1 << 53
_WORDS = {"true": 1.0, "on": 1.0, "yes": 1.0, "false": 0.0, "off": 0.0, "no": 0.0}
_WORD_CHARACTERS_MAX = 5
_INTEGER = re.compile(r"[+-]?[0-9]+")
_NUMBER = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_ID = re.compile(r"0[0-9]+|[0-9]+[eE][0-9]+|\+[0-9]{7,}")
_UNIT = "°C|°F|%|hPa|ppm|dBm"
"""Other units, such as W and kW, vary with the size of the value."""
THOUSANDS_SEPARATORS = ".,' \u2019\u00a0\u202f"
_QUANTITY = re.compile(
    rf"""
    (?! [+-]?[1-9][0-9]{{0,2}},[0-9]{{3}}(?![0-9]) )  # The comma of 1,250 may separate thousands.
    ( [+-]?[0-9]{{1,15}} (?:[.,][0-9]{{1,30}})? )
    \s? ({_UNIT})?
    """,
    re.VERBOSE,
)
_GROUPED_NUMBER = re.compile(
    rf"""
    (?P<whole>
        [+-]?[1-9][0-9]{{0,2}} (?P<separator>[{THOUSANDS_SEPARATORS}]) [0-9]{{3}}
        (?P<millions> (?:(?P=separator)[0-9]{{3}}){{0,3}} )
    )
    (?: (?!(?P=separator)) [.,] (?P<fraction>[0-9]{{1,30}}) )?
    \s? (?:{_UNIT})?
    """,
    re.VERBOSE,
)
_FLOAT32 = struct.Struct("f")
ABSENT_TYPES = frozenset({"NAType", "NaTType", "MaskedConstant"})
"""The types with which pandas and numpy represent a missing value."""


class DecimalMark(enum.Enum):
    """What is known about a sender's numbers. It matters only for spellings that have two meanings."""

    UNKNOWN = ""
    POINT = "."
    COMMA = ","
    NO_THOUSANDS = "no thousands"
    """Releases up to 0.10 read no number that has a thousands separator."""


class ReadingValue(NamedTuple):
    """The value for the table `readings` and the value for `readings_text`. None means that the table gets no row."""

    number: float | None
    text: str | None


NO_READING = ReadingValue(None, None)
EMPTY_TEXT = ReadingValue(None, "")
"""Mappings store this for a blank string, with which a device withdraws its previous text."""


def to_reading_value(value: Any, *, numbers_in_text: bool = False) -> ReadingValue:
    """Convert `value` to a reading. Raise RejectError, whose message starts with the value, if it cannot be one.

    >>> to_reading_value("On"), to_reading_value("71.5"), to_reading_value("71.5", numbers_in_text=True)
    (ReadingValue(number=1.0, text=None), ReadingValue(number=None, text='71.5'), ReadingValue(number=71.5, text=None))
    """
    if isinstance(value, str):
        return _from_text(value, numbers_in_text)
    if value is None or type(value).__name__ in ABSENT_TYPES:
        return NO_READING
    number = int(value) if isinstance(value, bool) else as_integer(value)
    if number is not None:
        return _from_integer(number)
    if not hasattr(value, "__float__") or is_complex(value):
        raise RejectError(f"{quote_value(value)} is {type(value).__name__}; a reading is a number or a text")
    return _from_float_like(value)


def convert_message_text(value: str, decimal: DecimalMark = DecimalMark.UNKNOWN) -> ReadingValue:
    """Convert a string of a message. A number with a decimal comma, thousands or a fixed unit keeps its text too.

    >>> convert_message_text("45,5 °C"), convert_message_text("2 kW")
    (ReadingValue(number=45.5, text='45,5 °C'), ReadingValue(number=None, text='2 kW'))
    """
    if value >= "A":  # This spares most words the matches.
        return _from_text(value, True)

    stripped = value.strip()
    match = _QUANTITY.fullmatch(stripped)
    may_be_grouped = match is None or decimal is DecimalMark.COMMA
    if may_be_grouped and (number := read_grouped_number(stripped, decimal)) is not None:
        return ReadingValue(number, check_text(value))
    if match is not None and (match[2] or "," in value):
        return ReadingValue(float(match[1].replace(",", ".")), check_text(value))
    return _from_text(value, True)


def read_grouped_number(text: str, decimal: DecimalMark) -> float | None:
    """Return the number of a text that may have thousands separators, if its spelling or `decimal` settles it.

    >>> [read_grouped_number(text, DecimalMark.COMMA) for text in ("1,004.82", "1.480", "1,480", "1 480", "21.5")]
    [1004.82, 1480.0, 1.48, 1480.0, None]
    """
    match = _GROUPED_NUMBER.fullmatch(text)
    if match is None or decimal is DecimalMark.NO_THOUSANDS:
        return None

    whole, separator, millions, fraction = match.groups()
    has_both_marks = fraction is not None and separator in ".,"
    if not has_both_marks:
        if decimal is DecimalMark.UNKNOWN:
            return None
        if separator == decimal.value:
            return None if millions else float(whole.replace(",", "."))
    return float(f"{whole.replace(separator, '')}.{fraction or 0}")


def needs_decimal_mark(text: str) -> bool:
    """Return True for a number below a million that is only a text until its decimal mark is declared.

    More groups are more often a list, such as the colour `255,128,255`.

    >>> [needs_decimal_mark(text) for text in ("1,480 ppm", "1 480", "1.480", "1,004.82", "255,128,255")]
    [True, True, False, False, False]
    """
    match = _GROUPED_NUMBER.fullmatch(text.strip())
    return match is not None and not match["millions"] and convert_message_text(text).number is None


def convert_declared_string(value: str, decimal: DecimalMark = DecimalMark.UNKNOWN) -> ReadingValue:
    """Convert a value whose sender has declared it a string. It keeps its text unless its number prints the same.

    An integer above 2^53 always keeps it.

    >>> convert_declared_string("007"), convert_declared_string("7")
    (ReadingValue(number=7.0, text='007'), ReadingValue(number=7.0, text=None))
    """
    reading = convert_message_text(value, decimal)
    word = value.strip().lower()
    if not word:
        return EMPTY_TEXT
    if reading.text is not None or word in _WORDS:
        return reading
    if abs(reading.number or 0) > _EXACT_MAX and _INTEGER.fullmatch(word):
        return ReadingValue(reading.number, value)
    printed = repr(reading.number).removesuffix(".0")
    return reading if printed == value else ReadingValue(reading.number, check_text(value))


def looks_like_id(text: str) -> bool:
    """Return True for the spellings of a number that are rare in a measurement: `007`, `12E4` and `+4915112345678`."""
    return _ID.fullmatch(text) is not None


def is_id_with_text(text: str) -> bool:
    """Return True if only its text tells a value from other ids: `007`, or more digits than a float64 holds."""
    stripped = text.strip()
    return looks_like_id(stripped) or (stripped.isdecimal() and _from_text(stripped, True).text is not None)


def shorten_float32(number: float) -> float:
    """Return the shortest decimal number that is the same float32. A whole number stays, since it may be a count.

    >>> shorten_float32(21.299999237060547), shorten_float32(123456792.0)
    (21.3, 123456792.0)
    """
    if number.is_integer() or not math.isfinite(number):
        return number

    # Every number of up to six digits survives as a float32, and nine digits tell any two float32 apart.
    packed = _FLOAT32.pack(number)
    for digits in (".6g", ".7g", ".8g"):
        shortened = float(format(number, digits))
        if _FLOAT32.pack(shortened) == packed:
            return shortened
    return float(format(number, ".9g"))


def exact_float(value: int) -> float | None:
    """Return `value` as a float64, or None if it cannot be represented exactly."""
    number = _nearest_float(value)
    return number if number is not None and int(number) == value else None


@lru_cache(maxsize=64)
def is_numpy_float(kind: type) -> bool:
    """Return True for the types of numpy's scalars that `float()` converts without loss."""
    return kind.__module__ == "numpy" and kind.__name__ in ("float16", "float32", "float64")


def is_complex(value: object) -> bool:
    """Return True for a complex number. `float()` would silently drop the imaginary part of numpy's."""
    return isinstance(value, complex) or type(value).__name__ in ("complex64", "clongdouble")


def as_integer(value: Any) -> int | None:
    """Return `value` as an int if it is a Python or numpy integer but not a boolean. Otherwise return None."""
    if type(value) is int:
        return value
    # isinstance() with typing.SupportsIndex takes longer than all the rest of a row's conversion.
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        return None
    try:
        return operator.index(value)
    except Exception:  # noqa: BLE001 - a numpy array has __index__, but calling it raises
        return None


def _from_integer(value: int) -> ReadingValue:
    exact = exact_float(value)
    if exact is not None:
        return ReadingValue(exact, None)
    try:
        digits = str(value)
    except ValueError:  # Python refuses to format an integer of more than 4300 digits.
        raise RejectError(f"{quote_value(value)} is too long for a reading") from None
    return ReadingValue(_nearest_float(value), digits)


def _nearest_float(value: int) -> float | None:
    try:
        return float(value)
    except OverflowError:
        return None


def _from_float_like(value: SupportsFloat) -> ReadingValue:
    """Convert a float, or a value that converts to one, such as a numpy float, a Decimal or a Fraction."""
    try:
        number = float(value)
    except OverflowError:
        return ReadingValue(None, check_text(str(value)))
    except Exception as error:  # noqa: BLE001 - a user's type may raise anything; it is reported
        if getattr(value, "is_snan", bool)():
            return NO_READING
        raise RejectError(f"{quote_value(value)} gives no number: {error}") from None
    if math.isnan(number):
        return NO_READING
    if math.isinf(number):
        text = str(value).replace("inf", "Infinity")  # A Decimal that only overflows float64 keeps its digits.
        return ReadingValue(None, check_text(text))
    if type(value).__name__ == "float32":
        return ReadingValue(shorten_float32(number), None)
    if type(value) is float or abs(number) <= _EXACT_MAX:
        return ReadingValue(number, None)
    # A Decimal or Fraction can hold an integer that float64 cannot represent exactly.
    numerator, denominator = getattr(value, "as_integer_ratio", number.as_integer_ratio)()
    return _from_integer(numerator) if denominator == 1 else ReadingValue(number, None)


def _from_text(value: str, numbers_in_text: bool) -> ReadingValue:
    stripped = value.strip()
    if len(stripped) <= _WORD_CHARACTERS_MAX:
        lowered = stripped.lower()
        if lowered in ("", "nan"):
            return NO_READING
        if lowered in _WORDS:
            return ReadingValue(_WORDS[lowered], None)
    text = check_text(value if type(value) is str else str.__str__(value))
    if not numbers_in_text or _NUMBER.fullmatch(stripped) is None:
        return ReadingValue(None, text)
    number = float(stripped)
    if math.isinf(number):
        return ReadingValue(None, text)
    if looks_like_id(stripped):
        return ReadingValue(number, text)
    if abs(number) >= _EXACT_MAX and _INTEGER.fullmatch(stripped) and int(abs(number)) != int(stripped.lstrip("+-0")):
        return ReadingValue(number, text)
    return ReadingValue(number, None)


def check_text(text: str) -> str:
    """Return `text` if it can be stored as a reading. Otherwise raise RejectError."""
    try:
        size = len(text) if text.isascii() else len(text.encode())
    except UnicodeEncodeError:
        raise RejectError(f"{quote_value(text)} has a lone surrogate, which is not UTF-8") from None
    if size > limits.STRING_BYTES_MAX:
        raise LimitError("bytes of a reading's text", size, limits.STRING_BYTES_MAX, "shorten it")
    return text
