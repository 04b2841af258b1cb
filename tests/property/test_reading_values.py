"""Property tests for converting sensor values and timestamps. No information may be lost silently."""

import math
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from edgewater.errors import RejectError
from edgewater.protocol.reading_values import NO_READING, ReadingValue, convert_message_text, to_reading_value
from edgewater.protocol.time_units import guess_time_unit, microseconds_since_1970

blanks = st.text(" \t\r\n", max_size=3)


def number(value: float) -> ReadingValue:
    """A reading without a text."""
    return ReadingValue(value, None)


@given(st.integers() | st.integers(1 << 53, 1 << 70), st.booleans())
@example((1 << 53) + 1, False)
@example(10**400, True)
@example(-(10**400), False)
def test_integer_too_large_for_float64_keeps_its_digits_as_text(value: int, as_text: bool) -> None:
    found = to_reading_value(str(value), numbers_in_text=True) if as_text else to_reading_value(value)
    assert value == (found.number if found.text is None else int(found.text))
    assert found.number == (None if abs(value) >= 1 << 1024 else float(value))


@given(st.floats(allow_infinity=False))
def test_float_of_any_type_keeps_its_value_and_nan_gives_no_reading(value: float) -> None:
    expected = NO_READING if math.isnan(value) else number(value)
    assert (
        to_reading_value(value) == to_reading_value(np.float64(value)) == to_reading_value(Decimal(value)) == expected
    )
    assert to_reading_value(repr(value), numbers_in_text=True) == expected


@given(st.floats(width=32, allow_nan=False, allow_infinity=False, allow_subnormal=False))
@example(float(np.float32(21.3)))
@example(123456792.0)
def test_float32_has_the_digits_that_numpy_prints_unless_it_is_whole(value: float) -> None:
    found = to_reading_value(np.float32(value))
    assert np.float32(found.number) == np.float32(value)
    if value.is_integer():
        assert found == number(value)
    elif abs(math.frexp(value)[0]) != 0.5:  # Above a power of two, numpy may save a digit by rounding the other way.
        assert found == number(float(str(np.float32(value))))


@pytest.mark.parametrize("kind", [float, np.float32, np.float64, Decimal])
def test_infinity_gives_only_a_text(kind: type) -> None:
    assert to_reading_value(kind("inf")) == ReadingValue(None, "Infinity")
    assert to_reading_value(kind("-inf")) == ReadingValue(None, "-Infinity")


def test_message_text_gives_a_number_only_if_its_meaning_is_certain() -> None:
    both = {
        "007": 7,
        "12E4": 120_000,
        "45,5": 45.5,
        "-0,125": -0.125,
        "1013,250 hPa": 1013.25,
        "45.5 °C": 45.5,
        "7%": 7,
    }
    for text, value in both.items():
        assert convert_message_text(text) == ReadingValue(value, text)
    for text in ("2 kW", "1,250", "1,250 ppm", "1,2,3", "3d", "5G", "12:30", "1.2.3", "5 %o", "inf", "-Infinity"):
        assert convert_message_text(text) == ReadingValue(None, text)
    assert convert_message_text("1.10") == number(1.1)
    assert convert_message_text("Off") == number(0)


@given(st.sampled_from(["true", "on", "yes", "false", "off", "no"]), st.data(), blanks, st.booleans())
def test_switch_words_become_1_and_0_in_any_letter_case(
    word: str, data: st.DataObject, blank: str, numbers: bool
) -> None:
    spelled = "".join(data.draw(st.sampled_from([letter, letter.upper()])) for letter in word)
    assert to_reading_value(blank + spelled + blank, numbers_in_text=numbers) == number(word in ("true", "on", "yes"))


@given(st.text(st.characters(exclude_categories=["Cs"])), st.booleans())
@example("1e999", True)
@example("1_000", True)
@example("٣", True)
@example("0x1f", True)
@example("0\x1f", True)  # `str.strip` takes this separator for white space, and `float` does not
@example("0" * 5000 + "9007199254740993", True)  # `int` refuses so many digits
def test_text_value_is_unchanged_or_parsed_as_a_number(value: str, numbers: bool) -> None:
    """`1_000` stays text, although Python would parse it as a number."""
    found = to_reading_value(value, numbers_in_text=numbers)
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
def test_empty_value_gives_no_reading(absent: object) -> None:
    assert to_reading_value(absent) == NO_READING


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (True, number(1)),
        (np.bool_(False), number(0)),
        (np.int64(5), number(5)),
        (np.uint64((1 << 64) - 1), ReadingValue(2.0**64, "18446744073709551615")),
        (Decimal(12345678901234567891), ReadingValue(12345678901234567891.0, "12345678901234567891")),
        (Decimal("1E+999999"), ReadingValue(None, "1E+999999")),
        (Fraction(1, 4), number(0.25)),
        (np.str_("idle"), ReadingValue(None, "idle")),
        ("71.5", ReadingValue(None, "71.5")),
    ],
)
def test_numpy_and_standard_library_scalars_are_converted(value: object, expected: ReadingValue) -> None:
    assert to_reading_value(value) == expected


@pytest.mark.parametrize(
    "value",
    [b"on", 1j, [1, 2], {}, object(), np.array([1, 2]), "\ud800", "x" * 65_537, 1 << 20_000],
    ids=lambda value: type(value).__name__,
)
def test_unsupported_value_raises_a_specific_error(value: object) -> None:
    with pytest.raises(RejectError):
        to_reading_value(value)


@given(st.integers(100_000_000_000_000, 99_999_999_999_999_999))
def test_timestamp_is_the_same_in_s_ms_us_and_ns(us: int) -> None:
    """The magnitude identifies the unit for the years 1973 to 5138."""
    for given_as, unit, grain_us in (
        (us // 1_000_000, "s", 1_000_000), (us // 1000, "ms", 1000), (us, "us", 1), (us * 1000, "ns", 1),
    ):  # fmt: skip
        assert guess_time_unit(given_as) == unit
        assert microseconds_since_1970(given_as) == us // grain_us * grain_us


@pytest.mark.parametrize("value", [math.nan, math.inf, 1e30, 10**400, -99_999_999_999_999_999])
def test_invalid_numeric_timestamp_raises_an_error(value: float) -> None:
    with pytest.raises(ValueError, match="years 1 to 9999"):
        microseconds_since_1970(value)
