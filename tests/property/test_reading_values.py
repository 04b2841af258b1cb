"""Whatever scalar a sensor gives, nothing of it is lost without a word."""

from __future__ import annotations

import math
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from edgewater.errors import RejectError
from edgewater.protocol.reading_values import NO_READING, ReadingValue, reading_value
from edgewater.protocol.time_units import microseconds_since_1970, time_unit

blanks = st.text(" \t\r\n", max_size=3)


def number(value: float) -> ReadingValue:
    """A reading without a text."""
    return ReadingValue(value, None)


@given(st.integers() | st.integers(1 << 53, 1 << 70), st.booleans())
@example((1 << 53) + 1, False)
@example(10**400, True)
@example(-(10**400), False)
def test_an_integer_keeps_all_its_digits(value: int, as_text: bool) -> None:
    """As a number where float64 holds it, else as text beside the nearest one."""
    found = reading_value(str(value), numbers_in_text=True) if as_text else reading_value(value)
    assert value == (found.number if found.text is None else int(found.text))
    assert found.number == (None if abs(value) >= 1 << 1024 else float(value))


@given(st.floats())
def test_a_float_is_itself_in_every_type(value: float) -> None:
    """NaN is no reading; infinity is one."""
    expected = NO_READING if math.isnan(value) else number(value)
    assert reading_value(value) == reading_value(np.float64(value)) == reading_value(Decimal(value)) == expected
    assert reading_value(repr(value), numbers_in_text=True) == expected
    with np.errstate(over="ignore"):
        small = np.float32(value)
    assert reading_value(small) == (NO_READING if math.isnan(value) else number(float(small)))


@given(st.sampled_from(["true", "on", "yes", "false", "off", "no"]), st.data(), blanks, st.booleans())
def test_switches_are_1_and_0_in_any_case(word: str, data: st.DataObject, blank: str, numbers: bool) -> None:
    """Whether or not numbers are looked for in text."""
    spelled = "".join(data.draw(st.sampled_from([letter, letter.upper()])) for letter in word)
    assert reading_value(blank + spelled + blank, numbers_in_text=numbers) == number(word in ("true", "on", "yes"))


@given(st.text(st.characters(exclude_categories=["Cs"])), st.booleans())
@example("1e999", True)
@example("1_000", True)
@example("٣", True)
@example("0x1f", True)
@example("0\x1f", True)  # `str.strip` takes this separator for white space, and `float` does not
@example("0" * 5000 + "9007199254740993", True)  # `int` refuses so many digits
def test_a_text_is_kept_as_it_is_or_is_a_number(value: str, numbers: bool) -> None:
    """Nothing between the two: `1_000` is a text, though Python reads a number."""
    found = reading_value(value, numbers_in_text=numbers)
    if found.text is not None:
        assert found.text == value
    elif found.number is None:
        assert value.strip().lower() in ("", "nan")
    elif value.strip().lower() not in ("true", "on", "yes", "false", "off", "no"):
        assert numbers
        assert found.number == float(value.strip())


@pytest.mark.parametrize(
    "absent", [None, math.nan, "", " \n", "NaN", Decimal("NaN"), Decimal("sNaN"), np.float32("nan"), np.ma.masked]
)
def test_no_reading_now(absent: object) -> None:
    """Nothing is written for what says that there is nothing."""
    assert reading_value(absent) == NO_READING


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (True, number(1)),
        (np.bool_(False), number(0)),
        (np.int64(5), number(5)),
        (np.uint64((1 << 64) - 1), ReadingValue(2.0**64, "18446744073709551615")),
        (Decimal(12345678901234567891), ReadingValue(12345678901234567891.0, "12345678901234567891")),
        (Decimal("1E+999999"), ReadingValue(None, "1E+999999")),
        (Decimal("-Infinity"), number(-math.inf)),
        (Fraction(1, 4), number(0.25)),
        (np.str_("idle"), ReadingValue(None, "idle")),
        ("71.5", ReadingValue(None, "71.5")),
    ],
)
def test_other_scalars(value: object, expected: ReadingValue) -> None:
    """Of numpy and the standard library, by what they can do."""
    assert reading_value(value) == expected


@pytest.mark.parametrize(
    "value",
    [b"on", 1j, [1, 2], {}, object(), np.array([1, 2]), "\ud800", "x" * 65_537, 1 << 20_000],
    ids=lambda value: type(value).__name__,
)
def test_what_is_no_reading_says_why(value: object) -> None:
    """With an error of its own for each value."""
    with pytest.raises(RejectError):
        reading_value(value)


@given(st.integers(100_000_000_000_000, 99_999_999_999_999_999))
def test_a_time_is_the_same_in_each_unit(us: int) -> None:
    """From 1973 to 5138: what seconds, milliseconds, microseconds and nanoseconds tell apart by their magnitude."""
    for given_as, unit, grain_us in (
        (us // 1_000_000, "s", 1_000_000), (us // 1000, "ms", 1000), (us, "us", 1), (us * 1000, "ns", 1),
    ):  # fmt: skip
        assert time_unit(given_as) == unit
        assert microseconds_since_1970(given_as) == us // grain_us * grain_us


@pytest.mark.parametrize("value", [math.nan, math.inf, 1e30, 10**400, -99_999_999_999_999_999])
def test_a_number_that_is_no_time(value: float) -> None:
    """An error, never a time that is wrong."""
    with pytest.raises(ValueError, match="years 1 to 9999"):
        microseconds_since_1970(value)
