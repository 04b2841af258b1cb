"""Look up known vulnerabilities of the locked packages with pip-audit, which sends their names and versions to PyPI.

pip-audit reports "No known vulnerabilities found" and exits with 0 even if every lookup failed. This module therefore
reads its JSON and distinguishes three outcomes: clean, vulnerable and lookup failed. It tries one package first and
stops if that lookup fails. The timeout is ASK_TIMEOUT_S.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .accepted import Accepted
from .verdicts import Verdict

ASK_TIMEOUT_S = 120.0
_PIP_AUDIT = (sys.executable, "-m", "pip_audit", "--disable-pip", "--no-deps", "--progress-spinner", "off")


def _ask(requirements: Path, ignored: Sequence[str]) -> tuple[list[dict[str, Any]], str]:
    """Return pip-audit's result for each package and its diagnostic output."""
    command = [*_PIP_AUDIT, "--format", "json", "--requirement", str(requirements)]
    for identifier in ignored:
        command += ["--ignore-vuln", identifier]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=ASK_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        return [], f"no answer within {ASK_TIMEOUT_S:.0f} s"
    try:
        return json.loads(done.stdout)["dependencies"], ""
    except ValueError, KeyError:
        return [], (done.stderr.strip().splitlines() or [f"pip-audit ended with {done.returncode}"])[-1]


def judged(dependencies: Sequence[dict[str, Any]], error_output: str, accepted: Accepted) -> Verdict:
    """Interpret pip-audit's results. A package whose lookup failed does not count as clean."""
    known = [
        f"{one['name']} {one['version']}: {found['id']}, mended in {', '.join(found['fix_versions']) or 'no version'}"
        for one in dependencies
        for found in one.get("vulns", ())
    ]
    if known:
        lines = ["known vulnerabilities; raise the version, or accept it in requirements/accepted.toml:", *known]
        if accepted.over:
            lines.append(f"no longer accepted, since their day has passed: {', '.join(accepted.over)}")
        return Verdict(False, tuple(lines))
    unanswered = [one for one in dependencies if "skip_reason" in one]
    if unanswered or not dependencies:
        why = unanswered[0]["skip_reason"] if unanswered else error_output or "the list is empty"
        many = f"{len(unanswered)} of {len(dependencies)} packages" if unanswered else "any package"
        return Verdict(None, (f"COULD NOT ASK whether vulnerabilities are known of {many}: {why}",))
    said_accepted = f", {len(accepted.vulnerabilities)} accepted" if accepted.vulnerabilities else ""
    return Verdict(True, (f"no vulnerability known of {len(dependencies)} packages{said_accepted}",))


def advisories(lock: Path, accepted: Accepted) -> Verdict:
    """Look up one package and, if that works, all locked packages."""
    with tempfile.TemporaryDirectory(prefix="edgewater-audit-") as folder:
        one = Path(folder, "one.txt")
        first = next(line for line in lock.read_text("utf-8").splitlines() if line.startswith("msgspec=="))
        one.write_text(first.rstrip(" \\") + "\n", "utf-8")
        answered, error_output = _ask(one, accepted.vulnerabilities)
    if not answered or "skip_reason" in answered[0]:
        return judged(answered, error_output, accepted)
    return judged(*_ask(lock, accepted.vulnerabilities), accepted)
