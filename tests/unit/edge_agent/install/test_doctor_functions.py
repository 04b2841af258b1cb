"""What `agent doctor` says about functions."""

from pathlib import Path
from typing import Any

import pytest

from edge_agent.install.doctor_functions import check_functions, probe_functions

METER = {"name": "meter", "state": "running", "version": "ab", "calls": 9, "failed": 0, "last_error": ""}
UNLOADED = METER | {"name": "/etc/gpio.py", "version": "", "last_error": "ImportError: lgpio"}


def diagnose(folder: Path, *entries: Any, is_current: bool = True) -> list[tuple[str, str]]:
    findings = check_functions(probe_functions(folder, entries, is_current=is_current), "journalctl -u agent")
    assert all(bool(finding.fix) == (finding.status != "ok") for finding in findings)
    return [(finding.status, finding.evidence) for finding in findings]


@pytest.mark.parametrize(
    ("changed", "status", "text"),
    [
        ({}, "ok", "1 function without a problem"),
        ({"failed": 2}, "ok", "1 function without a problem now; 2 earlier calls failed"),
        ({"failed": 2, "last_error": "OSError"}, "fail", "meter failed in 2 of 9 calls: OSError"),
        ({"state": "waiting", "last_error": "ended with status -11"}, "fail", "meter: ended with status -11"),
        ({"last_error": "1 value left out"}, "warn", "meter: 1 value left out"),
        ({"stuck_call": "meter has not returned"}, "warn", "meter has not returned"),
        (UNLOADED, "fail", "gpio.py cannot be loaded: ImportError: lgpio"),
    ],
)
def test_state_of_a_function_gives_one_finding(tmp_path: Path, changed: dict[str, Any], status: str, text: str) -> None:
    assert diagnose(tmp_path, METER | changed) == [(status, text)]


def test_stopped_agent_is_explained_by_the_files_that_do_not_compile_or_load(tmp_path: Path) -> None:
    assert diagnose(tmp_path, METER, is_current=False) == []

    (tmp_path / "typo.py").write_text("def broken(:\n")
    syntax_error, load_error = diagnose(tmp_path, METER | {"last_error": "old"}, UNLOADED, is_current=False)
    assert syntax_error[0] == "fail"
    assert "typo.py:1: SyntaxError" in syntax_error[1]
    assert load_error == ("fail", "gpio.py cannot be loaded: ImportError: lgpio")
