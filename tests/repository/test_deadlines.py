"""Tests wait with one shared deadline, because a number of seconds is too short on some machine."""

import ast

import pytest

from tests.repository.sources import parse_file, python_files, relative
from tests.support.wait import DEADLINE_S

DEADLINE_POSITIONS = {"until": 1, "ready": 0, "wait": 0, "result": 0, "settimeout": 0, "wait_for": 1}
DEADLINE_KEYWORDS = {"timeout", "timeout_s", "end_timeout_s", "ready_timeout_s"}
SUPPORT_FUNCTIONS = {"until", "ready", "run", "run_bytes", "Product"}
SHORT_S = 5
"""Outside the support code's functions, a shorter timeout is a pause or is expected to expire."""
EXEMPT = (
    "tools/light_install.py",
    "tools/run_suites.py",
    "tests/compatibility/releases/",
    "tests/property/",
    "tests/simulation/",
)
"""Scripts that run by themselves, and models whose time is simulated."""


def find_literal_deadlines(module):
    """Yield the line of each call that waits for a literal number of seconds."""
    for call in ast.walk(module):
        if not isinstance(call, ast.Call):
            continue
        name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
        if name not in SUPPORT_FUNCTIONS and name not in DEADLINE_POSITIONS:
            continue
        values = [keyword.value for keyword in call.keywords if keyword.arg in DEADLINE_KEYWORDS]
        if name in DEADLINE_POSITIONS:
            values += call.args[DEADLINE_POSITIONS[name] :][:1]
        shortest_s = 0 if name in ("until", "ready") else SHORT_S
        for value in values:
            if isinstance(value, ast.Constant) and isinstance(value.value, int | float) and value.value >= shortest_s:
                yield call.lineno


@pytest.mark.parametrize(
    ("code", "is_literal"),
    [
        ("until(done, 2, 'the end')", True),
        ("until(done, timeout_s=0.5)", True),
        ("agent.ready(30)", True),
        ("process.wait(10)", True),
        ("subprocess.run(command, timeout=60)", True),
        ("Product(folder, name, command, end_timeout_s=30)", True),
        ("until(done, what='the end', poll_s=0.5)", False),
        ("until(done, 2 * DEADLINE_S)", False),
        ("stop.wait(0.05)", False),
    ],
)
def test_a_literal_deadline_is_recognised(code, is_literal):
    assert bool(list(find_literal_deadlines(ast.parse(code)))) == is_literal


def test_no_test_waits_for_a_literal_number_of_seconds():
    places = [
        f"{relative(path)}:{line}"
        for path in python_files("tests")
        if not relative(path).startswith(EXEMPT)
        for line in find_literal_deadlines(parse_file(path))
    ]
    assert not places, "leave the timeout out, or use DEADLINE_S of tests.support.wait or a multiple of it"


def test_pytest_lets_a_wait_reach_its_deadline(request):
    """A wait says what it was waiting for; pytest's timeout does not. The longest waits take four deadlines."""
    assert request.node.get_closest_marker("timeout").args[0] > 4 * DEADLINE_S
