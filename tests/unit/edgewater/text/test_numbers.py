"""Numbers in texts for users."""

import math
import random
from decimal import Decimal

import pytest

from edgewater.text.numbers import choose_digits, format_number, format_pair


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (96.0, "96"),
        (21.299999237, "21.3"),
        (2 / 3, "0.666667"),
        (1.5e-9, "1.5e-09"),
        (999_999.7, "999999.7"),
        (-2_500_003.4, "-2500003"),
        (2.0**53, "9007199254740992"),
        (1.2345678e20, "1.23457e+20"),
        (math.inf, "inf"),
        (math.nan, "nan"),
    ],
)
def test_number_has_six_digits_or_its_whole_part(value, text) -> None:
    assert format_number(value) == text


def test_texts_of_near_numbers_compare_as_the_numbers_do(seed) -> None:
    generator = random.Random(seed)
    for _ in range(2000):
        first = round(generator.uniform(-10, 10), generator.randrange(17)) * 10.0 ** generator.randint(-9, 20)
        second = first * (1 + generator.choice((-1, 1)) * 10.0 ** -generator.randint(1, 18))
        first_shown, second_shown = map(Decimal, format_pair(first, second))
        assert first_shown.compare(second_shown) == Decimal(first).compare(Decimal(second)), (first, second)
        assert (float(first_shown), float(second_shown)) == pytest.approx((first, second), rel=6e-6, abs=0)


@pytest.mark.parametrize(
    ("reading", "unit", "text"),
    [
        *((name, "", "48.137154") for name in ("lat", "Latitude", "gps.lon", "start_lng", "gpsLat", "long")),
        *((name, "", "48.1372") for name in ("", "latency", "lat_ms", "plate", "salon", "long_press")),
        ("breite", "°N", "48.137154"),
        ("breite", "°C", "48.1372"),
    ],
)
def test_only_a_coordinate_gets_more_digits(reading, unit, text) -> None:
    assert format_number(48.137154, digits=choose_digits(reading, unit)) == text
