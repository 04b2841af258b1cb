"""The contrast of the console's colours."""

import itertools
import math
import re
from pathlib import Path

import pytest

import edgewater_server.console

STATIC = Path(edgewater_server.console.__file__).with_name("static")
TEXT, SHAPE = 4.5, 3.0
"""The minimum contrast ratios of WCAG 2.2 AA, for text and for graphical elements."""
SURFACES = ("page", "side", "hover")
NEEDED = dict.fromkeys(("ink", "soft", "bad", "warn", "well"), TEXT) | dict.fromkeys(
    ("focus", "edge", *(f"line-{number}" for number in range(1, 13))), SHAPE
)


def colours(theme: str) -> dict[str, str]:
    """Return a theme's colour tokens by name."""
    text = (STATIC / "styles/tokens.css").read_text("utf-8")
    light, dark = (re.findall(r"--([a-z0-9-]+): (#[0-9a-f]{6})", part) for part in text.split("}", 2)[:2])
    return dict(light) | (dict(dark) if theme == "dark" else {})


def to_linear(colour: str) -> list[float]:
    parts = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
    return [one / 12.92 if one <= 0.04045 else ((one + 0.055) / 1.055) ** 2.4 for one in parts]


def luminance(colour: str) -> float:
    """Relative luminance, as WCAG defines it."""
    red, green, blue = to_linear(colour)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


def to_lab(colour: str) -> tuple[float, float, float]:
    """Return the place in CIELAB, where a distance of about 2 can just be seen."""
    red, green, blue = to_linear(colour)
    x = math.cbrt((0.4124 * red + 0.3576 * green + 0.1805 * blue) / 0.9505)
    y = math.cbrt(luminance(colour))
    z = math.cbrt((0.0193 * red + 0.1192 * green + 0.9505 * blue) / 1.089)
    return 116 * y - 16, 500 * (x - y), 200 * (y - z)


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_twelve_lines_have_colours_that_are_far_apart(theme: str) -> None:
    places = {number: to_lab(colours(theme)[f"line-{number}"]) for number in range(1, 13)}
    distances = {pair: math.dist(*map(places.get, pair)) for pair in itertools.combinations(places, 2)}
    assert {pair: round(distance) for pair, distance in distances.items() if distance < 25} == {}


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_text_and_shapes_have_enough_contrast_on_each_background(theme: str) -> None:
    found = colours(theme)
    weak = {}
    for name, least in NEEDED.items():
        for surface in SURFACES if least == TEXT else SURFACES[:1]:
            dark, light = sorted((luminance(found[name]), luminance(found[surface])))
            contrast = (light + 0.05) / (dark + 0.05)
            if contrast < least:
                weak[f"{name} on {surface}"] = round(contrast, 2)
    assert weak == {}
