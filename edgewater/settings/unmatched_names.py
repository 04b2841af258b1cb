"""The warning for a setting that names a table, stream or reading which does not exist.

A service lists these under `warnings` in its status file, or writes null there while it has not checked yet.
`edgewater up`, `status`, `doctor` and the console show them. They never change an exit status.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from edgewater.errors import quote_value
from edgewater.text.suggestions import find_closest_name

DOES_NOT_EXIST = "does not exist"
RETENTION_SETTING = "[worker] retention"
WARNINGS_MAX = 20
"""A service reports this many at most, so that its status file stays small."""
_EXAMPLES_MAX = 5
_PREFIX_CHARACTERS_MIN = 3


@dataclass(frozen=True, slots=True)
class UnmatchedName:
    """The `setting` names a `kind` of thing (table, stream or reading) called `name`, which matches nothing."""

    setting: str
    kind: str
    name: str
    reason: str
    """Continues the sentence after "which"."""
    nearest: str = ""
    examples: str = ""
    """Some names that exist, for the case that none is similar."""
    job: str = ""
    """The job that has the setting, if any."""

    @property
    def is_missing(self) -> bool:
        """Whether no table has the name, as opposed to one that exists and does not suit the setting."""
        return self.reason == DOES_NOT_EXIST

    def __str__(self) -> str:
        text = f"{self.setting} names the {self.kind} {quote_value(self.name)}, which {self.reason}"
        if self.nearest:
            return f"{text}; did you mean {quote_value(self.nearest)}?"
        return f"{text}; existing {self.kind}s: {self.examples}" if self.examples else text


def find_nearest(name: str, candidates: Iterable[str]) -> str:
    """Return the candidate that `name` most likely misspells or abbreviates, or "" if none is similar."""
    by_lower = {candidate.lower(): candidate for candidate in sorted(candidates) if candidate != name}
    lower = name.lower()
    closest = find_closest_name(lower, by_lower)
    if closest is None and len(lower) >= _PREFIX_CHARACTERS_MIN:
        closest = next((candidate for candidate in by_lower if candidate.startswith(lower)), None)
    return "" if closest is None else by_lower[closest]


def list_examples(names: Collection[str]) -> str:
    """Return the first few of `names`, separated by commas."""
    return ", ".join(heapq.nsmallest(_EXAMPLES_MAX, names)) + (", ..." if len(names) > _EXAMPLES_MAX else "")
