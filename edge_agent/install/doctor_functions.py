"""The findings of `edgewater agent doctor` about the device's functions.

They come from the agent's status file. No function file is run, because it could disturb the hardware that the agent's
own process uses.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from edge_agent.functions.loader import check_syntax
from edgewater.errors import StopError
from edgewater.status.agent import FunctionEntry
from edgewater.text.doctor_findings import Finding
from edgewater.text.plurals import count_of


@dataclass(frozen=True, slots=True, kw_only=True)
class FunctionEvidence:
    """The functions of the agent's last status, and why installed files do not compile."""

    entries: Sequence[FunctionEntry] = ()
    syntax_errors: Sequence[str] = ()


def probe_functions(folder: Path, entries: Sequence[FunctionEntry], *, is_current: bool) -> FunctionEvidence:
    """Return the evidence for the files in `folder`. If the status is not current, only load errors still matter."""
    if is_current and entries:
        return FunctionEvidence(entries=entries)

    # An agent exits before it writes a status if a file does not compile.
    syntax_errors = []
    for path in sorted(folder.glob("*.py")):
        try:
            check_syntax(path)
        except StopError as error:
            syntax_errors.append(str(error))

    unloaded = [entry for entry in entries if entry["last_error"] and not entry["version"]]
    return FunctionEvidence(entries=unloaded, syntax_errors=syntax_errors)


def check_functions(evidence: FunctionEvidence, journal: str) -> list[Finding]:
    """Return a finding for each function with a problem, or one for all. `journal` is the command for the log."""
    findings = [
        Finding("function", "fail", error, "edgewater agent install FILE.py   # again, with the corrected file")
        for error in evidence.syntax_errors
    ]
    findings += filter(None, (_check_function(entry, journal) for entry in evidence.entries))
    if findings or not evidence.entries:
        return findings

    text = f"{count_of(len(evidence.entries), 'function')} without a problem"
    if failed := sum(entry["failed"] for entry in evidence.entries):
        text += f" now; {count_of(failed, 'earlier call')} failed"
    return [Finding("function", "ok", text)]


def _check_function(entry: FunctionEntry, journal: str) -> Finding | None:
    name = entry["name"]
    error = entry["last_error"]
    if stuck_call := entry.get("stuck_call"):
        return Finding("function", "warn", stuck_call, "give its decorator a timeout, then install or deploy it again")
    if not error:
        return None

    # The traceback is logged only once, so it is seldom among the last lines.
    fix = f"{journal} | grep -B 1 -A 40 Traceback | tail -n 80   # correct the cause, then install or deploy it again"
    if not entry["version"]:
        return Finding("function", "fail", f"{Path(name).name} cannot be loaded: {error}", fix)
    if entry["failed"]:
        calls = count_of(max(entry["calls"], entry["failed"]), "call")
        return Finding("function", "fail", f"{name} failed in {entry['failed']:,} of {calls}: {error}", fix)

    status = "fail" if entry["state"] in ("waiting", "starting") else "warn"
    return Finding("function", status, f"{name}: {error}", f"{journal} -n 50")
