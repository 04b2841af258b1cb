"""What the operator has asked for, as a plain dictionary. It shares no code with the controller.

A key is `(target, CODE)` or `(target, name of a value)`. A target is "all", "site=NAME" or a device's name. Later
entries were asked for later.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

CODE = ""
SECRET = "password"  # noqa: S105 - this is the key, not the value
UNSET = object()
Asked = dict[tuple[str, str], Any]


@dataclass
class Change:
    """One command. Code of None is a removal. With `replaces_all`, the entries are all that is asked from now on."""

    revision: int
    entries: Asked
    replaces_all: bool = False
    may_be_superseded: bool = False
    disturbed: set[str] = field(default_factory=set)
    """The devices that had a fault of their own while the change was rolling out."""


def replay(changes: Iterable[Change]) -> Asked:
    asked: Asked = {}
    for change in changes:
        if change.replaces_all:
            asked = {}
        for (target, key), value in change.entries.items():
            if (target, key) == ("all", CODE):
                asked = {place: old for place, old in asked.items() if place[1] != CODE}
            asked.pop((target, key), None)
            if value is not UNSET:
                asked[target, key] = value
    return asked


def roll_back(asked: Asked, earlier: Asked) -> Asked:
    """Return the earlier code and configuration. Secrets go back only if they are the only difference."""

    def select(entries: Asked, is_wanted: Any) -> list[Any]:
        return [(place, value) for place, value in entries.items() if is_wanted(place[1])]

    kinds = (lambda key: key == CODE, lambda key: key not in (CODE, SECRET))
    if all(select(asked, kind) == select(earlier, kind) for kind in kinds):
        return earlier
    return dict(select(earlier, lambda key: key != SECRET) + select(asked, lambda key: key == SECRET))


def matches(target: str, device: str, site: str) -> bool:
    return target in ("all", device, f"site={site}")


def resolve(asked: Asked, device: str, site: str) -> tuple[str, dict[str, Any]] | None:
    """Return the code and the values that a device must run, or None if it must run nothing."""
    codes = [code for (target, key), code in asked.items() if key == CODE and matches(target, device, site)]
    if not codes or codes[-1] is None:
        return None
    values = {
        key: value
        for scope in ("all", f"site={site}", device)
        for (target, key), value in asked.items()
        if target == scope and key != CODE
    }
    return codes[-1], values
