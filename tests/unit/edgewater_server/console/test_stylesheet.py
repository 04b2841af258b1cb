"""The contrast of the console's colours."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import edgewater_server.console

STATIC = Path(edgewater_server.console.__file__).with_name("static")
TEXT, SHAPE = 4.5, 3.0
"""The minimum contrast ratios of WCAG 2.2 AA, for text and for graphical elements."""
SURFACES = ("page", "side", "hover")
NEEDED = dict.fromkeys(("ink", "soft", "bad", "warn", "well"), TEXT) | dict.fromkeys(
    ("focus", "edge", *(f"line-{number}" for number in range(1, 7))), SHAPE
)


def colours(theme: str) -> dict[str, str]:
    """Return a theme's colour tokens by name."""
    text = (STATIC / "styles/tokens.css").read_text("utf-8")
    light, dark = (re.findall(r"--([a-z0-9-]+): (#[0-9a-f]{6})", part) for part in text.split("}", 2)[:2])
    return dict(light) | (dict(dark) if theme == "dark" else {})


def luminance(colour: str) -> float:
    """Relative luminance, as WCAG defines it."""
    parts = [int(colour[at : at + 2], 16) / 255 for at in (1, 3, 5)]
    red, green, blue = (one / 12.92 if one <= 0.04045 else ((one + 0.055) / 1.055) ** 2.4 for one in parts)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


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
