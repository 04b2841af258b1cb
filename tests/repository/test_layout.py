"""Every test belongs to a part of the suite, and every command has an end-to-end test that CI runs."""

import ast

import pytest

from edgewater.cli.command_list import COMMANDS
from tests.repository.sources import ROOT, parse_file, python_files
from tools.suite_parts import QUICK_FOLDERS, list_test_parts

E2E = ROOT / "tests" / "e2e"
COMMANDS_BY_FEATURE = {
    "agent": ["agent"],
    "alarms": ["alarms", "controls"],
    "backup": ["backup", "restore", "migrate"],
    "bridge": ["bridge", "shards"],
    "calls": ["gateway", "trace", "logs"],
    "certificates": ["ca", "enroll"],
    "console": ["console", "dashboards"],
    "demo": ["demo"],
    "deployments": ["deploy", "deployments", "config", "secrets", "controller", "login"],
    "devices": ["devices"],
    "doctor": ["doctor"],
    "functions": ["functions"],
    "imports": ["import", "imports"],
    "jobs": ["jobs", "dead-letters"],
    "kafka": ["kafka", "cluster"],
    "lake": ["lake", "query"],
    "log": ["log"],
    "manual": ["settings"],
    "mappings": ["mapping"],
    "mqtt_broker": ["mqtt"],
    "repair": ["repair"],
    "shell_completion": ["completion"],
    "stack": ["init", "up", "check", "status"],
    "worker": ["worker"],
}
"""The folder in tests/e2e that tests the feature behind each command. The manual's pages run most commands too."""


def list_ci_tests(module):
    """Return the names of the module's tests that are not marked `extended` as a whole."""
    assignments = [ast.unparse(node) for node in module.body if isinstance(node, ast.Assign)]
    if any(text.startswith("pytestmark") and "extended" in text for text in assignments):
        return []
    return [
        node.name
        for node in module.body
        if isinstance(node, ast.FunctionDef)
        and node.name.startswith("test_")
        and "pytest.mark.extended" not in map(ast.unparse, node.decorator_list)
    ]


def list_test_files(folder):
    return [path for path in python_files(folder) if path.name.startswith("test_")]


FEATURES = sorted({path.relative_to(E2E).parts[0] for path in list_test_files("tests/e2e")})


@pytest.mark.parametrize("feature", FEATURES)
def test_feature_has_a_test_in_ci(feature):
    assert any(list_ci_tests(parse_file(path)) for path in list_test_files(f"tests/e2e/{feature}"))


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def test_a(): ...", ["test_a"]),
        ("@pytest.mark.extended\ndef test_a(): ...", []),
        ("pytestmark = [pytest.mark.extended]\ndef test_a(): ...", []),
    ],
)
def test_extended_test_does_not_count_as_one_in_ci(source, expected):
    assert list_ci_tests(ast.parse(source)) == expected


def test_every_command_belongs_to_one_feature():
    assert sorted(command for commands in COMMANDS_BY_FEATURE.values() for command in commands) == sorted(COMMANDS)
    assert set(COMMANDS_BY_FEATURE) <= set(FEATURES)


def test_every_test_file_is_in_exactly_one_part_of_ci():
    commands = {part.name: part.command for part in list_test_parts(ROOT) if part.in_ci}
    commands["make test"] = [f"tests/{folder}" for folder in QUICK_FOLDERS]
    for path in list_test_files("tests"):
        names = {str(place.relative_to(ROOT)) for place in (path, *path.parents) if ROOT in place.parents}
        owners = [name for name, command in commands.items() if names & set(command)]
        assert len(owners) == 1, (path, owners)


def test_every_file_with_extended_tests_is_in_exactly_one_extended_part():
    parts = [part for part in list_test_parts(ROOT) if not part.in_ci]
    for path in list_test_files("tests"):
        if "extended" in path.read_text("utf-8"):
            names = {str(place.relative_to(ROOT)) for place in (path, *path.parents) if ROOT in place.parents}
            ignored = f"--ignore={path.relative_to(ROOT)}"
            owners = [part.name for part in parts if names & set(part.command) and ignored not in part.command]
            assert len(owners) == 1, (path, owners)
