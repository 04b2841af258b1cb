"""The findings of `edgewater doctor --security`, `agent doctor` and `lake doctor`, and their formatting."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from edgewater.text.tables import align_columns, escape_text


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check, with its evidence. `fix` is advice for the user, and is empty if nothing needs doing."""

    check: str
    status: str
    evidence: str
    fix: str = ""
    subject: str = ""
    """The item that the finding is about, if the check covers several."""
    act: Callable[[], None] | None = field(default=None, compare=False)
    """The function that repairs the problem, if the doctor can do that itself."""


def format_findings(findings: Sequence[Finding], *, with_checks: bool = True) -> list[str]:
    """Return a text for each finding: its status, check and evidence in columns, with the fix on a second line."""
    rows = []
    for finding in findings:
        # Pad to fixed widths, so that the columns line up between runs.
        rows.append([f"{finding.status:<4}", f"{finding.check:<8}", escape_text(finding.evidence)])
        rows.append(["", "", f"  -> {escape_text(finding.fix)}" if finding.fix else ""])
    lines = align_columns(rows if with_checks else [[status, text] for status, _, text in rows])
    return ["\n".join(filter(None, line_pair)) for line_pair in zip(lines[::2], lines[1::2], strict=True)]
