"""How numbers are spelled: decimal sign, thousands marks and units, from the shapes of all cells of a column.

A cell's shape is the cell with every digit as 9: "21,5 °C" and "22,0 °C" have one shape, so a column of a million cells
has a handful of them. What a shape leaves open ("1.250") the column's other cells decide.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

__all__ = [
    "MISSING",
    "UNDECIDED",
    "Marks",
    "factors_of",
    "is_number",
    "marks_of",
    "plain_number",
    "shape_of",
    "shapes_counted",
    "signed",
    "unit_of",
]

_DIGITS = str.maketrans("012345678\u2212", "999999999-") | {
    # Digits as wide as letters, which East Asian keyboards type.
    **dict.fromkeys(range(0xFF10, 0xFF1A), "9"),
    0xFF0E: ".",
    0xFF0C: ",",
    0xFF0D: "-",
}
MISSING = frozenset(
    [
        "-",
        "--",
        "---",
        ".",
        "..",
        "...",
        "?",
        "*",
        "/",
        "n/a",
        "na",
        "#n/a",
        "#na",
        "n.a.",
        "n.v.",
        "k.a.",
        "nan",
        "-nan",
        "+nan",
        "nan(ind)",
        "-nan(ind)",
        "1.#qnan",
        "1.#ind",
        "-1.#ind",
        "null",
        "none",
        "nil",
        "missing",
        "\\n",
        "#null!",
        "#value!",
        "#wert!",
        "#div/0!",
        "#ref!",
        "#bezug!",
        "#num!",
        "#zahl!",
        "#name?",
        "#######",
    ]
)
"""Marks for "no reading", in small letters."""
UNDECIDED = re.compile(r"[+-]?9{1,3}([.,])999")
"""The shape of a number that is a thousand times larger where its mark separates thousands."""
_GROUPS = " '\u00a0\u202f\u2009\u2019"
_NUMBER = re.compile(
    rf"[+-]?(?:9{{1,3}}(?:([{_GROUPS}])999)+(?:[.,]9+)?|9{{1,3}}(?:,999)+(?:\.9+)?|9{{1,3}}(?:\.999)+(?:,9+)?"
    r"|9+[.,]?9*(?:[eE][+-]9{1,3})?|9+[.,]9+[eE]9{1,2}|[.,]9+(?:[eE][+-]9{1,3})?)"
)
_NUMBER_CHARACTERS_MAX = 64
_UNIT_TEXT = (
    "°|°C|°F|° C|° F|ºC|℃|℉|C|F|K|degC|degF|%|% RH|%RH|‰|V|mV|kV|A|mA|µA|W|mW|kW|MW|Wh|kWh|MWh|VA|kVA|var|kvar|VAr|"
    "VAh|Ah|mAh|Hz|kHz|MHz|GHz|Pa|hPa|kPa|MPa|mbar|bar|psi|atm|mmHg|inHg|m|mm|cm|km|µm|in|ft|mi|m/s|km/h|mph|kn|kt|kts|"
    "m/s²|l|L|ml|mL|m³|m3|l/min|L/min|l/h|L/h|m³/h|m3/h|gal|ppm|ppb|µg/m³|ug/m3|µg/m3|μg/m³|mg/m³|mg/l|mg/L|g/m³|lx|lux|dB|"
    "dB(A)|dBA|dBm|s|ms|µs|min|h|d|kg|g|t|lb|lbs|oz|J|kJ|MJ|N|Nm|Ω|kΩ|ohm|µS/cm|mS/cm|pH|rpm|U/min|1/min|W/m²|W/m2|MB|GB|kB|"
    "KB|B|€|$|ct|EUR"
)
_UNITS = frozenset(_UNIT_TEXT.split("|"))
_BASES = ("Wh", "W", "VAh", "VA", "var", "V", "Ah", "A", "Pa", "Hz", "bar", "J", "N", "Ω", "B", "g", "l", "L")
_PREFIXES = {"": 1.0, "k": 1e3, "M": 1e6, "G": 1e9, "m": 1e-3, "µ": 1e-6, "h": 1e2}
_WITH_UNIT = re.compile(r"([+-]?[9.,'\u00a0\u202f]*9[.,]?)\s?(\D+)")


def shapes_counted(cells: Sequence[str]) -> Counter[str]:
    """Shape -> how many cells have it."""
    joined = "\x1f".join(cells)
    if joined.count("\x1f") != len(cells) - 1:
        return Counter(map(shape_of, cells))
    return Counter(joined.translate(_DIGITS).split("\x1f"))


def shape_of(cell: str) -> str:
    """The shape of one cell."""
    return cell.translate(_DIGITS)


def signed(text: str) -> str:
    """-3.5 for (3.5) and 3.5-, as accountants and SAP write it."""
    if text[:1] == "(" and text[-1:] == ")" and text[1:2].isdigit():
        return "-" + text[1:-1]
    return "-" + text[:-1] if text[-1:] == "-" and text[:1].isdigit() else text


def unit_of(shape: str) -> tuple[str, str]:
    """A shape without its unit, and that unit; "" where it has none that is known."""
    shape = signed(shape)
    if shape and not shape[-1].isdigit():
        found = _WITH_UNIT.fullmatch(shape)
        if found is not None and found[2].strip() in _UNITS:
            return found[1], found[2].strip()
    return shape, ""


def factors_of(units: Iterable[str]) -> dict[str, float]:
    """How much each unit is of the one that they share: W and kW are 1 and 1000. Nothing where they share none."""
    wanted = set(units)
    for base in _BASES:
        known = {prefix + base: factor for prefix, factor in _PREFIXES.items()}
        if wanted <= known.keys():
            return {base: 1.0} | {unit: known[unit] for unit in wanted}
    return {}


def is_number(shape: str) -> bool:
    """Whether it is a number without a unit in some spelling. `12E4` is none: such texts are names of something."""
    return len(shape) <= _NUMBER_CHARACTERS_MAX and _NUMBER.fullmatch(shape) is not None


@dataclass(slots=True)
class Marks:
    """What the cells of one column show about their marks."""

    proven: set[str] = field(default_factory=set)
    """Marks that can only be the decimal sign."""
    open: set[str] = field(default_factory=set)
    """Marks in cells as 1.250, which may separate thousands."""
    units: set[str] = field(default_factory=set)
    bare: bool = False
    """Whether there are whole numbers without a mark, and whether one of them is 1000 or more."""
    large: bool = False


def marks_of(shapes: Iterable[str]) -> Marks:
    """What the shapes show; those that are no numbers show nothing."""
    found = Marks()
    for whole in shapes:
        shape, unit = unit_of(whole)
        if not is_number(shape):
            continue
        found.units.add(unit)
        digits = shape.lstrip("+-")
        undecided = UNDECIDED.fullmatch(shape)
        if undecided is not None:
            found.open.add(undecided[1])
        elif "." in digits and "," in digits:
            found.proven.add("." if digits.rfind(".") > digits.rfind(",") else ",")
        elif digits.count(".") > 1:
            found.proven.add(",")
        elif digits.count(",") > 1:
            found.proven.add(".")
        elif "." in digits or "," in digits:
            found.proven.add("." if "." in digits else ",")
        else:
            found.bare = True
            found.large |= digits.isdigit() and len(digits) > 3
    return found


def plain_number(cell: str, decimal: str) -> str:
    """`cell`, a number in some spelling, as float() reads it. `decimal` "": the last mark is the decimal sign."""
    text = cell.replace("\u2212", "-")
    if not text.isascii():
        text = unicodedata.normalize("NFKC", text)
    if not text.isascii() or " " in text or "'" in text:
        text = text.translate(_WITHOUT_GROUPS)
    if not decimal:
        decimal = "." if text.rfind(".") > text.rfind(",") else ","
    if decimal == ",":
        return text.replace(".", "").replace(",", ".")
    return text.replace(",", "")


_WITHOUT_GROUPS: Mapping[int, None] = dict.fromkeys(map(ord, _GROUPS))
