"""What `edgewater doctor --security`, `agent doctor` and `lake doctor` find, and how they print it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from edgewater.text.tables import aligned, escaped

__all__ = ["Finding", "shown"]


@dataclass(frozen=True, slots=True)
class Finding:
    """What was looked at, how it is, the evidence for that, and what fixes it: empty where nothing is to be done."""

    check: str
    status: str
    evidence: str
    fix: str = ""
    subject: str = ""
    """Which one, where a check looks at several."""
    act: Callable[[], None] | None = field(default=None, compare=False)
    """Fixes it, where the doctor can do that itself."""


def shown(findings: Sequence[Finding], *, with_checks: bool = True) -> list[str]:
    """A text for each finding: status, check and evidence in columns, and the fix on a line below."""
    rows = []
    for one in findings:
        # Padded, so that the columns of two runs stand at the same place.
        rows.append([f"{one.status:<4}", f"{one.check:<8}", escaped(one.evidence)])
        rows.append(["", "", f"  -> {escaped(one.fix)}" if one.fix else ""])
    lines = aligned(rows if with_checks else [[status, text] for status, _, text in rows])
    return ["\n".join(filter(None, both)) for both in zip(lines[::2], lines[1::2], strict=True)]
