"""Decide from a series of inventories what keeps growing, although the manual does not say so."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePath
from statistics import median

from edgewater.limits import MIB
from tests.support.lived_site.inventory import Inventory, Quantity
from tests.support.processes import ROOT

_PAGE = ROOT / "docs" / "reference" / "growth.md"
_COUNT_NOISE = 2
_SIZE_NOISE = {"bytes": 256, "MiB of memory": 4}
_SIZE_TOLERANCE = 0.1
"""Counters get more digits, and allocators keep some of what was freed."""


@dataclass(frozen=True, slots=True)
class Allowance:
    """What the manual says of a folder or of a kind of files: it grows for ever, or up to `limit` of `unit`."""

    pattern: str
    limit: int | None = None
    unit: str = ""

    def covers(self, place: str, inventory: Inventory) -> bool:
        """Return True if `place` may still grow. A folder stands for its files, but not for its subfolders."""
        path = PurePath("/", place)
        is_in_folder = path.name.startswith("*") and path.parent.match(f"/{self.pattern}")
        if not is_in_folder and not path.match(f"/{self.pattern}"):
            return False
        return self.limit is None or inventory[Quantity(place, self.unit)] <= self.limit


def _parse_allowance(pattern: str, limit: str) -> Allowance:
    if limit == "none":
        return Allowance(pattern)

    match = re.fullmatch(r"(?:about )?(\d+) (MiB|files)(?: each)?", limit)
    assert match, f"{_PAGE} gives {pattern} the limit {limit!r}; write `none`, `32 MiB` or `100 files`"
    if match[2] == "MiB":
        return Allowance(pattern, int(match[1]) * MIB, "bytes")
    return Allowance(pattern, int(match[1]), "files")


def read_allowances() -> list[Allowance]:
    """Return the rows of the manual's table. A name without a slash is a table of the lake."""
    allowances = []
    for names, limit in re.findall(r"^\| (`.+?) \| (.+?) \|", _PAGE.read_text(), re.MULTILINE):
        for name in re.findall(r"`(.+?)`", names):
            pattern = name.removeprefix("edgewater-data/") if "/" in name else f"lake/tables/{name}"
            allowances.append(_parse_allowance(pattern, limit))
    return allowances


def _is_growing(values: Sequence[int], unit: str) -> bool:
    """Compare the quarters of a life. The first is left out, because a start has peaks of its own."""
    second, third, last = (values[len(values) * index // 4 : len(values) * (index + 1) // 4] for index in (1, 2, 3))
    if not median(second) < median(third) < median(last):
        return False  # One rise is no growth, as when a library is loaded late.

    # Cleanups come in bursts, so a single low value shows that one works.
    rise = min(last) - max(second)
    if unit in _SIZE_NOISE:
        return rise > _SIZE_NOISE[unit] + _SIZE_TOLERANCE * max(second)
    return rise > _COUNT_NOISE


def find_growth(history: Sequence[Inventory], allowances: Sequence[Allowance]) -> dict[Quantity, list[int]]:
    """Return the values of each quantity that has not levelled off, and that no allowance covers."""
    latest = history[-1]
    growth = {}
    for quantity in sorted(latest):
        values = [inventory[quantity] for inventory in history]
        is_allowed = any(allowance.covers(quantity.place, latest) for allowance in allowances)
        if _is_growing(values, quantity.unit) and not is_allowed:
            growth[quantity] = values
    return growth
