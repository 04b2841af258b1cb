"""Detect and parse the number format of a column: decimal separator, thousands separators and units.

A cell's "shape" is the cell with every digit replaced by 9. "21,5 °C" and "22,0 °C" have the same shape, so a column of
a million cells has only a handful of shapes. An ambiguous shape ("1.250") is resolved by the column's other cells.
"""

from __future__ import annotations

import functools
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from .arrow_cells import ArrowCells

_DIGITS = str.maketrans("012345678\u2212", "999999999-") | {
    # Full-width digits, as East Asian keyboards produce them.
    **dict.fromkeys(range(0xFF10, 0xFF1A), "9"),
    0xFF0E: ".",
    0xFF0C: ",",
    0xFF0D: "-",
}
MISSING_MARKERS = frozenset(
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
"""Cells that mean "no reading", in lowercase."""
STATE_WORDS = frozenset({"none", "nil", "missing"})
"""The markers that are ordinary words. Among other texts they are states, as when a machine's fault is `none`."""
BOOLEAN_WORDS = frozenset({"on", "off", "true", "false", "yes", "no"})
_INFINITY = re.compile(r"[+-]?inf(inity)?", re.IGNORECASE | re.ASCII)
AMBIGUOUS_NUMBER = re.compile(r"[+-]?9{1,3}([.,])999")
"""Matches the shape of a number whose one separator could be either a decimal or a thousands separator."""
_THOUSANDS_SEPARATORS = " '\u00a0\u202f\u2009\u2019"
_NUMBER = re.compile(
    rf"[+-]?(?:9{{1,3}}(?:([{_THOUSANDS_SEPARATORS}])999)+(?:[.,]9+)?|9{{1,3}}(?:,999)+(?:\.9+)?|9{{1,3}}(?:\.999)+(?:,9+)?"
    r"|9+[.,]?9*(?:[eE][+-]9{1,3})?|9+[.,]9+[eE]9{1,2}|[.,]9+(?:[eE][+-]9{1,3})?)"
)
_NUMBER_CHARACTERS_MAX = 64
_UNIT_TEXT = (
    "°|°C|°F|° C|° F|ºC|℃|℉|C|F|K|degC|degF|%|% RH|%RH|‰|V|mV|kV|A|mA|µA|W|mW|kW|MW|Wh|kWh|MWh|VA|kVA|var|kvar|VAr|"
    "VAh|Ah|mAh|Hz|kHz|MHz|GHz|Pa|hPa|kPa|MPa|mbar|bar|psi|atm|mmHg|inHg|m|mm|cm|km|µm|in|ft|mi|m/s|km/h|mph|kn|kt|kts|"
    "m/s²|l|L|ml|mL|m³|m3|l/min|L/min|l/h|L/h|m³/h|m3/h|gal|ppm|ppb|µg/m³|ug/m3|µg/m3|μg/m³|mg/m³|mg/l|mg/L|g/m³|lx|lux|dB|"
    "dB(A)|dBA|dBm|s|ms|µs|min|h|d|kg|g|t|lb|lbs|oz|J|kJ|MJ|N|Nm|Ω|kΩ|ohm|µS/cm|mS/cm|pH|rpm|U/min|1/min|W/m²|W/m2|MB|GB|kB|"
    "KB|KiB|MiB|GiB|TiB|B|€|$|ct|EUR"
)
_UNITS = frozenset(_UNIT_TEXT.split("|"))
_BASES = ("Wh", "W", "VAh", "VA", "var", "V", "Ah", "A", "Pa", "Hz", "bar", "J", "N", "Ω", "B", "g", "l", "L", "s")
_PREFIXES = {"": 1.0, "k": 1e3, "M": 1e6, "G": 1e9, "m": 1e-3, "µ": 1e-6, "h": 1e2}
_PREFIXES |= {"Ki": 2.0**10, "Mi": 2.0**20, "Gi": 2.0**30, "Ti": 2.0**40}
_WITH_UNIT = re.compile(r"([+-]?[9.,'\u00a0\u202f]*9[.,]?)\s?(\D+)")


def count_shapes(cells: Sequence[str]) -> Counter[str]:
    """Return the number of cells of each shape."""
    if isinstance(cells, ArrowCells):
        shapes: Counter[str] = Counter()
        for cell, count in cells.mask_digits().counts().items():
            shapes[cell_shape(cell)] += count
        return shapes
    joined = "\x1f".join(cells)
    if joined.count("\x1f") != len(cells) - 1:
        return Counter(map(cell_shape, cells))
    return Counter(joined.translate(_DIGITS).split("\x1f"))


def cell_shape(cell: str) -> str:
    """Return the cell with every digit replaced by 9."""
    return cell.translate(_DIGITS)


def normalize_sign(text: str) -> str:
    """Rewrite the accounting notations (3.5) and 3.5-, and the aligned - 3.5 of some loggers, as -3.5."""
    if text[:2] in {"+ ", "- "} and text[1:].lstrip()[:1].isdigit():
        return text[0] + text[1:].lstrip()
    if text[:1] == "(" and text[-1:] == ")" and text[1:2].isdigit():
        return "-" + text[1:-1]
    return "-" + text[:-1] if text[-1:] == "-" and text[:1].isdigit() else text


def strip_affixes(text: str, affixes: Sequence[str]) -> str:
    """Return the number in a cell or shape such as -$1.50 or 3 kVArh. Return other texts unchanged."""
    number = text
    for affix in affixes:
        number = number.replace(affix, "", 1).strip()
    return number if affixes and is_number(normalize_sign(cell_shape(number))) else text


def split_unit(shape: str) -> tuple[str, str]:
    """Split a shape into its number and its unit. The unit is "" if there is none or it is unknown."""
    shape = normalize_sign(shape)
    if shape and not shape[-1].isdigit():
        match = _WITH_UNIT.fullmatch(shape)
        if match is not None and match[2].strip() in _UNITS:
            return match[1], match[2].strip()
    return shape, ""


def conversion_factors(units: Iterable[str]) -> dict[str, float]:
    """Return each unit's factor to their common base unit (W: 1, kW: 1000), or an empty dict if they have none."""
    present = set(units)
    for base in _BASES:
        factors = {prefix + base: factor for prefix, factor in _PREFIXES.items()}
        if present <= factors.keys():
            return {base: 1.0} | {unit: factors[unit] for unit in present}
    return {}


def is_number(shape: str) -> bool:
    """Return True if the shape is a number without a unit. `12E4` is not: it is usually an identifier."""
    return len(shape) <= _NUMBER_CHARACTERS_MAX and _NUMBER.fullmatch(shape) is not None


def is_infinity(text: str) -> bool:
    """Return True for a cell or shape such as `inf` or `-Infinity`."""
    return _INFINITY.fullmatch(text) is not None


@dataclass(slots=True)
class SeparatorEvidence:
    """The evidence that the cells of one column give about its separators and units."""

    proven: set[str] = field(default_factory=set)
    """Separators that can only be decimal separators."""
    open: set[str] = field(default_factory=set)
    """Separators in cells such as 1.250, which may be thousands separators."""
    units: set[str] = field(default_factory=set)
    bare: bool = False
    """Whether there are integers without a separator. `large` says whether one of them has four or more digits."""
    large: bool = False


def analyze_separators(shapes: Iterable[str]) -> SeparatorEvidence:
    """Collect the evidence from a column's shapes, ignoring those that are not numbers."""
    evidence = SeparatorEvidence()
    for full_shape in shapes:
        shape, unit = split_unit(full_shape)
        if not is_number(shape):
            continue
        evidence.units.add(unit)

        digits = shape.lstrip("+-")
        undecided = AMBIGUOUS_NUMBER.fullmatch(shape)
        if undecided is not None:
            evidence.open.add(undecided[1])
        elif "." in digits and "," in digits:
            evidence.proven.add("." if digits.rfind(".") > digits.rfind(",") else ",")
        # Only a thousands separator can occur twice, so the other sign is the decimal separator.
        elif digits.count(".") > 1:
            evidence.proven.add(",")
        elif digits.count(",") > 1:
            evidence.proven.add(".")
        elif "." in digits or "," in digits:
            evidence.proven.add("." if "." in digits else ",")
        else:
            evidence.bare = True
            evidence.large |= digits.isdigit() and len(digits) > 3
    return evidence


@functools.lru_cache(maxsize=1024)
def contradicts_decimal(shape: str, decimal: str) -> bool:
    """Return True if a number of this shape can only have the other decimal separator, as 12,75 for a point."""
    return bool(decimal and analyze_separators([shape]).proven - {decimal})


def normalize_number(cell: str, decimal: str) -> str:
    """Rewrite a number so that `float()` can parse it. If `decimal` is "", the last separator is the decimal one."""
    text = cell.replace("\u2212", "-")
    if not text.isascii():
        text = unicodedata.normalize("NFKC", text)
    if not text.isascii() or " " in text or "'" in text:
        text = text.translate(_DELETE_THOUSANDS_SEPARATORS)
    if not decimal:
        decimal = "." if text.rfind(".") > text.rfind(",") else ","
    if decimal == ",":
        return text.replace(".", "").replace(",", ".")
    return text.replace(",", "")


_DELETE_THOUSANDS_SEPARATORS: Mapping[int, None] = dict.fromkeys(map(ord, _THOUSANDS_SEPARATORS))
