"""Check the GitHub Actions workflows without running them."""

from __future__ import annotations

import subprocess

from tests.support.processes import ROOT
from tests.support.required import actionlint_binary, requires
from tests.support.wait import DEADLINE_S


def test_workflows_pass_actionlint():
    requires("actionlint")
    workflows = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
    assert workflows
    # Otherwise actionlint also runs shellcheck and pyflakes where they are installed, and machines would disagree.
    command = [actionlint_binary(), "-shellcheck=", "-pyflakes=", *workflows]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
