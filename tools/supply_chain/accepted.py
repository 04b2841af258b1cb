"""Read the audit exceptions in requirements/accepted.toml.

Each needs a reason. An exception for a vulnerability also needs an expiry date at most YEAR_DAYS ahead.
"""

import datetime as dt
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

YEAR_DAYS = 366


@dataclass(frozen=True, slots=True)
class Accepted:
    """The audit exceptions.

    `licences` holds (package, licence) pairs. `vulnerabilities` holds the IDs of current exceptions, and `over` holds
    the expired ones.
    """

    licences: frozenset[tuple[str, str]]
    vulnerabilities: tuple[str, ...]
    over: tuple[str, ...]


def read_accepted(path: Path, today: dt.date) -> Accepted:
    """Read the exceptions as of `today`. Raise ValueError for an invalid entry."""
    document = tomllib.loads(path.read_text("utf-8"))
    unknown = set(document) - {"licence", "vulnerability"}
    if unknown:
        raise ValueError(f"{path.name} has {sorted(unknown)}; it knows [[licence]] and [[vulnerability]]")
    licences: set[tuple[str, str]] = set()
    valid: list[str] = []
    over: list[str] = []
    for entry in document.get("licence", []):
        _complete(path, entry, {"package": str, "licences": list, "reason": str})
        licences |= {(entry["package"], licence) for licence in entry["licences"]}
    for entry in document.get("vulnerability", []):
        _complete(path, entry, {"id": str, "package": str, "reason": str, "until": dt.date})
        if entry["until"] > today + dt.timedelta(days=YEAR_DAYS):
            raise ValueError(f"{path.name}: {entry['id']} is accepted until {entry['until']}; a year is the most")
        (valid if today <= entry["until"] else over).append(entry["id"])
    return Accepted(frozenset(licences), tuple(valid), tuple(over))


def _complete(path: Path, entry: dict[str, Any], fields: dict[str, type]) -> None:
    wrong = [name for name, kind in fields.items() if not isinstance(entry.get(name), kind) or not entry[name]]
    if wrong or set(entry) - set(fields):
        raise ValueError(f"{path.name}: an entry needs exactly {', '.join(fields)}, and this has {entry}")
